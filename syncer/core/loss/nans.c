/* Counts the pushes that are not finite, by learner and process (nans.h). */
#include "syncer/core/loss/nans.h"

#include "common/mem.h"

#define WELL_SYNCS 2 /* A learner trains well once every fragment was merged so often without a NaN between. */
#define RESTARTS_MAX 2

static uint32_t well_pushes(const struct sy_shard *shard)
{
    return WELL_SYNCS * shard->fragment_count;
}

void sy_nans_rejected(struct sy_nans *nans, const struct sy_reports *reports, uint32_t m)
{
    const struct sy_roster *roster = reports->roster;
    const struct sy_member *member = &roster->members[m];
    struct sy_nans_learner *learner = &nans->learners[member->learner];
    bool is_restart = learner->fails && learner->nonce != member->nonce;
    bool is_new = !learner->fails || is_restart;
    uint64_t step = reports->members[m].step;
    *learner = (struct sy_nans_learner){.fails = true, .nonce = member->nonce, .step = is_new ? step : learner->step};
    if (roster->is_remote[member->learner] && roster->shard->spec->sync.trust == DL_TRUST_OPEN) {
        return; /* A stranger must not be able to end the job. */
    }
    bool has_lasted =
        !roster->shard->finishing && step >= learner->step + (uint64_t)WELL_SYNCS * roster->shard->spec->sync.interval;
    nans->has_recurred = nans->has_recurred || has_lasted || (is_new && nans->any_has_failed);
    nans->any_has_failed = true;
    nans->restarts += is_restart ? 1 : 0;
    bool do_all_fail = true;
    for (uint32_t other = 0; other < roster->end; other++) {
        const struct sy_member *peer = &roster->members[other];
        do_all_fail = do_all_fail && (!sy_is_training(peer) || nans->learners[peer->learner].fails);
    }
    uint32_t failing = 0; /* While the others are away, one faulty GPU says nothing about the weights. */
    for (uint32_t i = 0; i < DL_SPEC_LEARNERS_MAX; i++) {
        failing += nans->learners[i].fails ? 1 : 0;
    }
    nans->all_have_failed = nans->all_have_failed || (do_all_fail && failing >= DL_MIN(roster->wanted, 2u));
}

void sy_nans_merged(struct sy_nans *nans, const struct sy_roster *roster, uint32_t m)
{
    struct sy_nans_learner *learner = &nans->learners[roster->members[m].learner];
    learner->merged = DL_MIN(learner->merged + 1, well_pushes(roster->shard));
    if (learner->merged == well_pushes(roster->shard)) {
        learner->fails = nans->any_has_failed = nans->all_have_failed = nans->has_recurred = false;
        nans->restarts = 0;
    }
}

bool sy_nans_spoil_result(const struct sy_nans *nans)
{
    return nans->all_have_failed && nans->has_recurred;
}

bool sy_nans_are_hopeless(const struct sy_nans *nans)
{
    return nans->all_have_failed && nans->restarts >= RESTARTS_MAX;
}
