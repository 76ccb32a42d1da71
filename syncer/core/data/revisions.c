/* Compares a learner's data with the job's revisions (revisions.h). */
#include "syncer/core/data/revisions.h"

#include "common/data_identity.h"
#include "common/mem.h"

/* The built-in trainer names the revision of the manifest that it has read, which may be newer than its pod. */
uint32_t sy_revision_stated(const struct dl_wire_hello *hello)
{
    uint64_t in_identity = dl_data_identity_number(hello->data, "revision", 10);
    return in_identity != 0 ? (uint32_t)DL_MIN(in_identity, UINT32_MAX) : hello->data_revision;
}

/* A learner adopts the job's layout of a stream, so that is no difference. A change from batches to blocks is one,
 * because it is a reason to raise the revision. */
static bool is_same(const char *kept, const char *theirs)
{
    char unused[1];
    return kept[0] != 0 &&
           (!dl_data_identity_differs(kept, theirs, unused, sizeof unused) ||
            (dl_data_identity_number(kept, "layout", 10) > 0 && dl_data_identity_differs_in_layout(kept, theirs)));
}

uint32_t sy_revisions_find(const struct sy_revisions *revisions, const struct dl_wire_hello *hello)
{
    uint32_t stated = sy_revision_stated(hello), i = 0;
    while (i < revisions->count && (stated != 0 ? revisions->earlier[i].number != stated
                                                : !is_same(revisions->earlier[i].identity, hello->data))) {
        i++;
    }
    return i;
}

enum sy_data_age sy_revisions_age(const struct sy_revisions *revisions, uint32_t wanted, const char *kept,
                                  const struct dl_wire_hello *hello)
{
    uint32_t stated = sy_revision_stated(hello);
    bool is_pending = revisions->current != 0 && revisions->current < wanted;
    if (stated == wanted) {
        return is_pending ? SY_DATA_NEXT : SY_DATA_CURRENT;
    }
    if (hello->data[0] == 0) {
        return SY_DATA_CURRENT;
    }
    if (is_pending && stated == revisions->current) { /* Its files may have been changed in place. */
        return is_same(kept, hello->data) || dl_data_identity_differs_in_layout(kept, hello->data) ? SY_DATA_CURRENT
                                                                                                   : SY_DATA_OUTDATED;
    }
    if (stated == 0 && is_same(kept, hello->data)) {
        return SY_DATA_CURRENT;
    }
    if (sy_revisions_find(revisions, hello) < revisions->count) {
        return SY_DATA_OUTDATED;
    }
    if (stated != 0) {
        return SY_DATA_UNKNOWN;
    }
    /* A process that has trained already was started before the edit. */
    return !is_pending ? SY_DATA_CURRENT : hello->step > 0 ? SY_DATA_OUTDATED : SY_DATA_NEXT;
}
