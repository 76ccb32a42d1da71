/* Compares the digests of the learners' first batches (batches.h). */
#include "syncer/core/data/batches.h"

#include <stdio.h>

#define ADVICE "pass the loader as data=, or seed it with the learner's id and progress"

static void describe(const struct sy_batches *batches, uint32_t m, char *text, size_t size)
{
    uint32_t learner = batches->roster->members[m].learner, repeated = batches->members[m].repeated_learner;
    if (repeated == learner) {
        snprintf(text, size, "learner %u trains on the same batches again after its restart: " ADVICE, learner);
    } else {
        snprintf(text, size, "learners %u and %u train on identical batches: " ADVICE, repeated, learner);
    }
}

void sy_batches_assign(struct sy_batches *batches, uint32_t m)
{
    batches->members[m].has_reported = batches->members[m].repeats = false;
}

void sy_batches_report(struct sy_batches *batches, uint32_t m, uint64_t digest)
{
    const struct sy_roster *roster = batches->roster;
    struct sy_first_batches *own = &batches->members[m];
    if (roster->shard->index != 0 || !sy_is_learner(&roster->members[m]) || digest == 0 || own->has_reported) {
        return;
    }
    for (uint32_t k = 0; k < roster->end && !own->repeats; k++) {
        if (batches->members[k].digest == digest && batches->members[k].nonce != roster->members[m].nonce) {
            char text[DL_WIRE_TEXT_MAX];
            own->repeats = true;
            own->repeated_learner = batches->members[k].learner;
            describe(batches, m, text, sizeof text);
            sy_queue_note(roster->shard->queue, true, "%s", text);
        }
    }
    own->has_reported = true;
    own->digest = digest;
    own->nonce = roster->members[m].nonce;
    own->learner = roster->members[m].learner;
}

void sy_batches_warning(const struct sy_batches *batches, char *text, size_t size)
{
    for (uint32_t m = 0; m < batches->roster->end && text[0] == 0; m++) {
        if (batches->members[m].repeats) {
            describe(batches, m, text, size);
        }
    }
}
