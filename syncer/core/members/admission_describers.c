/* Compares the learners' model descriptions, and counts who supports which (admission_describers.h). */
#include "syncer/core/members/admission_describers.h"

#include <stdlib.h>
#include <string.h>

#include "common/tensor/description.h"

struct difference {
    const char *contradiction;
    bool adds, lacks;
};

static struct difference compare(struct dl_bytes_view description, struct dl_bytes_view other)
{
    struct dl_described_files theirs, ours;
    dl_description_files(description, &theirs);
    dl_description_files(other, &ours);
    struct difference found = {.adds = other.size == 0};
    uint32_t shared = 0;
    for (uint32_t i = 0; i < theirs.count; i++) {
        const struct dl_described_file *file = dl_described_files_find(&ours, theirs.items[i].name);
        shared += file != NULL;
        found.adds = found.adds || file == NULL;
        if (file != NULL && !dl_described_file_equals(file, &theirs.items[i])) {
            found.contradiction = file->name;
        }
    }
    found.lacks = shared < ours.count;
    return found;
}

static void change_stances(struct sy_describers *all, enum sy_stance from, enum sy_stance to)
{
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX; i++) {
        all->stances[i] = all->stances[i] == from ? (uint8_t)to : all->stances[i];
    }
}

/* Without memory the learner has no say, and the stored description stays. */
static void propose(struct sy_describers *all, const struct sy_describer *who, bool only_adds)
{
    if (all->proposal == NULL || all->proposal_bytes != who->table.size ||
        memcmp(all->proposal, who->table.bytes, who->table.size) != 0) {
        uint8_t *copy = malloc(who->table.size);
        if (copy == NULL) {
            return;
        }
        change_stances(all, SY_STANCE_PROPOSES, SY_STANCE_NONE);
        free(all->proposal);
        memcpy(copy, who->table.bytes, who->table.size);
        all->proposal = copy;
        all->proposal_bytes = who->table.size;
    }
    all->only_adds = only_adds;
    all->stances[who->learner] = SY_STANCE_PROPOSES;
}

const char *sy_describers_join(struct sy_describers *all, const struct sy_describer *who, struct dl_bytes_view stored)
{
    struct dl_bytes_view theirs = dl_tensors_description(who->table.bytes, who->table.size);
    struct dl_bytes_view ours = dl_tensors_description(stored.bytes, stored.size);
    all->stances[who->learner] = SY_STANCE_NONE;
    if (theirs.size == 0) {
        return NULL;
    }
    struct difference found = compare(theirs, ours);
    bool is_equal = theirs.size == ours.size && memcmp(theirs.bytes, ours.bytes, ours.size) == 0;
    if (who->is_owners && (is_equal || (found.contradiction == NULL && found.lacks && !found.adds))) {
        all->stances[who->learner] = SY_STANCE_AGREES;
    } else if (who->is_owners) {
        propose(all, who, found.contradiction == NULL && found.adds && !found.lacks);
    }
    return found.contradiction;
}

bool sy_describers_is_decided(const struct sy_describers *all, const bool *connected)
{
    uint32_t agreeing = 0, proposing = 0;
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX; i++) {
        agreeing += connected[i] && all->stances[i] == SY_STANCE_AGREES;
        proposing += connected[i] && all->stances[i] == SY_STANCE_PROPOSES;
    }
    return proposing > (all->only_adds ? 0 : agreeing);
}

void sy_describers_adopted(struct sy_describers *all)
{
    change_stances(all, SY_STANCE_AGREES, all->only_adds ? SY_STANCE_AGREES : SY_STANCE_NONE);
    change_stances(all, SY_STANCE_PROPOSES, SY_STANCE_AGREES);
    sy_describers_release(all);
}

void sy_describers_release(struct sy_describers *all)
{
    free(all->proposal);
    all->proposal = NULL;
}
