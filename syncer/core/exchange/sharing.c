/* Adds up the transfers of a site's learners, and explains those that were not shared (sharing.h). */
#include "syncer/core/exchange/sharing.h"

#include <string.h>

#include "common/mem.h"
#include "common/spec/rule.h"
#include "syncer/core/state.h"

/* A few pushes always miss their sum, and a sum has at most DL_SUMMANDS_MAX. */
#define USUAL_COPIES 1.2
#define USUAL_COPIES_PER_LEARNER 0.1

void sy_core_on_download(struct sy_core *core, uint32_t member, enum sy_download what)
{
    if (member != SY_NO_MEMBER) {
        sy_links_download(&core->links, member, what);
    }
}

static double crossed_share(const struct sy_links *links, const struct sy_share *share)
{
    return sy_links_is_measured(links, share) ? share->crossed / share->transfers : 0;
}

/* `first` is another learner of the site, or the same. */
static enum sy_unshared cause_of(const struct sy_links *links, uint32_t m, uint32_t first)
{
    const struct sy_relay_link *relay = &links->members[m].relay;
    bool lacks_tails = links->work.buffer_elements > 0 && !sy_knows_tails(&links->roster->members[m]);
    return relay->lacks_memory                                            ? SY_UNSHARED_MEMORY
           : (links->roster->members[m].features & DL_FEATURE_RELAY) == 0 ? SY_UNSHARED_DIRECT
           : relay->key != links->members[first].relay.key                ? SY_UNSHARED_RELAYS
           : sy_links_has_mirror(links, m)                                ? SY_UNSHARED_MIRRORS
           : lacks_tails                                                  ? SY_UNSHARED_BUFFERS
                                                                          : SY_UNSHARED_UNEVEN;
}

struct sy_sharing sy_core_sharing(const struct sy_core *core, const char *site)
{
    const struct sy_links *links = &core->links;
    enum sy_unshared cause = SY_UNSHARED_NONE;
    uint32_t learners = 0, first = 0;
    double up = 0, down = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        if (sy_is_learner(member) && core->roster.is_remote[member->learner] && strcmp(member->site, site) == 0) {
            first = learners++ == 0 ? m : first;
            up += crossed_share(links, &links->members[m].relay.pushes);
            down += crossed_share(links, &links->members[m].relay.updates);
            cause = DL_MAX(cause, cause_of(links, m, first));
        }
    }
    struct sy_sharing sharing = {.copies = up + down > 0 ? fmax(fmax(up, down), 1) : 0};
    double avoidable = dl_sync_allows_sums(&core->shard.spec->sync) ? sharing.copies : down;
    bool is_costly = avoidable > USUAL_COPIES + USUAL_COPIES_PER_LEARNER * learners || cause == SY_UNSHARED_MEMORY;
    if (is_costly && learners > 1 && sy_links_announce(links) && !core->shard.finishing) {
        sharing.cause = cause;
    }
    return sharing;
}

const char *sy_unshared_text(enum sy_unshared cause)
{
    switch (cause) {
    case SY_UNSHARED_NONE: break;
    case SY_UNSHARED_UNEVEN:
        return "its learners differ in speed, batch size or data, so their pushes cannot be added up";
    case SY_UNSHARED_BUFFERS:
        return "its learners or its relay are too old to share fragments with buffers; upgrade them";
    case SY_UNSHARED_MIRRORS:
        return "its link is too slow for the shared updates; use a faster link or a longer sync.interval";
    case SY_UNSHARED_RELAYS:
        return "its machines use separate relays; let them reach each other, and share one invitation";
    case SY_UNSHARED_DIRECT:
        return "some of its learners connect without the relay; check that it runs and that they can reach it";
    case SY_UNSHARED_MEMORY: return "its relay lacks memory; give it more (see `diloco check`)";
    }
    return "";
}
