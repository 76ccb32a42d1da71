/* Members' arrivals and departures, and counts over them (roster.h). placement.c decides who may join. */
#include "syncer/core/members/roster.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/wire/relay.h"

void sy_roster_assign(struct sy_roster *roster, const struct sy_place *place, const struct dl_wire_hello *hello)
{
    struct sy_member *member = &roster->members[place->slot];
    *member = (struct sy_member){.used = true,
                                 .role = (enum dl_role)hello->role,
                                 .learner = place->learner,
                                 .born = roster->next_admission,
                                 .nonce = hello->nonce};
    memcpy(member->uid, hello->uid, sizeof member->uid - 1);
    roster->end = DL_MAX(roster->end, place->slot + 1);
}

uint32_t sy_roster_restore(struct sy_roster *roster, const struct sy_core_incarnation *from)
{
    if (roster->end == roster->shard->slots) {
        return SY_NO_MEMBER;
    }
    struct sy_member *member = &roster->members[roster->end];
    *member = (struct sy_member){
        .used = true,
        .role = DL_ROLE_LEARNER,
        .learner = from->learner,
        .nonce = from->nonce,
        .born = from->born,
        .admission = from->admission,
        .left_ns = INT64_MIN / 2 + (int64_t)from->born, /* Before any event, and the oldest first. */
        .left_why = from->has_left ? SY_LEAVE_GOODBYE : SY_LEAVE_LOST,
    };
    memcpy(member->uid, from->uid, sizeof member->uid);
    return roster->end++;
}

static void name_site(const struct sy_roster *roster, struct sy_member *member)
{
    uint8_t zone = sy_is_learner(member) ? roster->zones.learners[member->learner] : DL_ZONE_UNKNOWN;
    if (member->lacks_site && zone != DL_ZONE_UNKNOWN) {
        snprintf(member->site, sizeof member->site, "%s", dl_zones_name(&roster->zones, zone));
    }
}

void sy_roster_set_zones(struct sy_roster *roster, const struct dl_zones *zones)
{
    roster->zones = *zones;
    for (uint32_t m = 0; m < roster->end; m++) {
        name_site(roster, &roster->members[m]);
    }
}

void sy_roster_connect(struct sy_roster *roster, uint32_t m, const struct dl_wire_hello *hello)
{
    struct sy_member *member = &roster->members[m];
    bool is_learner = member->role == DL_ROLE_LEARNER;
    member->connected = true;
    member->is_leaving = false;
    member->admission = roster->next_admission++;
    member->incarnation = hello->incarnation;
    member->features = hello->features & (DL_FEATURES | DL_FEATURES_OF_RELAY);
    const struct dl_sync_spec *sync = &roster->shard->spec->sync;
    if (!is_learner || !dl_sync_is_adaptive(sync)) {
        member->features &= ~DL_FEATURE_ADAPTIVE;
    }
    if (!sy_is_adaptive(member) || !dl_sync_allows_sums(sync)) {
        member->features &= ~DL_FEATURE_SUMS;
    }
    member->heard_ns = roster->shard->now_ns;
    snprintf(member->pool, sizeof member->pool, "%s", hello->pool);
    snprintf(member->site, sizeof member->site, "%s", hello->site);
    member->lacks_site = hello->site[0] == 0;
    name_site(roster, member);
    roster->joins++;
    roster->was_joined = true;
    roster->had_evaluator |= !is_learner;
    *(is_learner ? &roster->connected : &roster->evaluators) += 1;
}

void sy_roster_disconnect(struct sy_roster *roster, uint32_t m)
{
    struct sy_member *member = &roster->members[m];
    assert(member->connected);
    member->connected = false;
    *(member->role == DL_ROLE_LEARNER ? &roster->connected : &roster->evaluators) -= 1;
}

void sy_roster_leave(struct sy_roster *roster, uint32_t m, enum sy_leave why)
{
    sy_roster_disconnect(roster, m);
    roster->members[m].left_why = why;
    roster->members[m].left_ns = roster->shard->now_ns;
    roster->leaves[why]++;
}

void sy_roster_heard(struct sy_roster *roster, uint32_t m)
{
    assert(m < roster->shard->slots);
    roster->members[m].heard_ns = roster->shard->now_ns;
}

void sy_roster_set_trained(struct sy_roster *roster, uint32_t m, bool trained)
{
    roster->members[m].trained = trained;
}

void sy_roster_set_leaving(struct sy_roster *roster, uint32_t m)
{
    struct sy_member *member = &roster->members[m];
    member->is_leaving = sy_is_adaptive(member);
}

void sy_roster_set_remote(struct sy_roster *roster, uint32_t learner, bool is_remote)
{
    roster->is_remote[learner] = is_remote;
    roster->had_remote |= is_remote;
}

void sy_roster_want(struct sy_roster *roster, uint32_t learners)
{
    const struct dl_spec *spec = roster->shard->spec;
    roster->wanted = DL_MIN(learners, spec->learners.max);
    roster->quorum = dl_count_resolve(spec->sync.quorum, roster->wanted);
}

bool sy_roster_count_remote(struct sy_roster *roster)
{
    if (!roster->had_remote) {
        return false;
    }
    uint32_t learners = roster->wanted, before = roster->quorum;
    for (uint32_t m = 0; m < roster->end; m++) {
        learners += sy_is_training(&roster->members[m]) && roster->is_remote[roster->members[m].learner];
    }
    roster->quorum = dl_count_resolve(roster->shard->spec->sync.quorum, DL_MIN(learners, roster->learners_max));
    return roster->quorum != before;
}

/* A main learner that is preempted after training is started again, to finish its script. */
static bool inherits_main(const struct sy_roster *roster, const struct sy_member *member)
{
    for (const struct sy_member *first = roster->members; first < roster->members + roster->end; first++) {
        if (first->born == roster->final_main) {
            return member->role == first->role && member->learner == first->learner && member->born >= first->born;
        }
    }
    return false;
}

enum dl_main sy_roster_main(const struct sy_roster *roster, uint32_t m)
{
    const struct sy_member *member = &roster->members[m];
    if (roster->final_main != 0) {
        return inherits_main(roster, member) ? DL_MAIN_YES : DL_MAIN_NO;
    }
    bool is_main = sy_is_learner(member);
    for (uint32_t k = 0; k < roster->end && is_main; k++) {
        is_main = !sy_is_learner(&roster->members[k]) || roster->members[k].admission >= member->admission;
    }
    return is_main ? DL_MAIN_YES : DL_MAIN_NO;
}

enum dl_main sy_roster_final_main(struct sy_roster *roster, uint32_t m)
{
    enum dl_main answer = sy_roster_main(roster, m);
    if (answer == DL_MAIN_YES) {
        roster->final_main = roster->members[m].born;
    }
    return answer;
}

bool sy_roster_is_superseded(const struct sy_roster *roster, uint32_t m)
{
    const struct sy_member *member = &roster->members[m];
    for (uint32_t k = 0; k < roster->end; k++) {
        const struct sy_member *other = &roster->members[k];
        if (other->role == member->role && other->learner == member->learner && other->born > member->born) {
            return true;
        }
    }
    return false;
}

bool sy_roster_may_return(const struct sy_roster *roster, uint32_t m)
{
    const struct sy_member *member = &roster->members[m];
    return member->used && !member->connected &&
           (member->left_why == SY_LEAVE_LOST || member->left_why == SY_LEAVE_PROTOCOL) &&
           !sy_roster_is_superseded(roster, m);
}

bool sy_roster_learner_may_return(const struct sy_roster *roster)
{
    for (uint32_t m = 0; m < roster->end; m++) {
        if (roster->members[m].role == DL_ROLE_LEARNER && sy_roster_may_return(roster, m)) {
            return true;
        }
    }
    return false;
}

uint32_t sy_roster_training(const struct sy_roster *roster)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        count += sy_is_training(&roster->members[m]);
    }
    return count;
}

uint32_t sy_roster_adaptive(const struct sy_roster *roster)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        count += sy_is_training(&roster->members[m]) && sy_is_adaptive(&roster->members[m]);
    }
    return count;
}

uint32_t sy_roster_capacity(const struct sy_roster *roster)
{
    return DL_MAX(DL_MAX(roster->wanted, roster->connected), 1u);
}

bool sy_roster_any_accepted(const struct sy_roster *roster)
{
    for (uint32_t m = 0; m < roster->end; m++) {
        if (sy_is_training(&roster->members[m]) && !sy_is_rejected(roster, &roster->members[m])) {
            return true;
        }
    }
    return false;
}

/* A rejected learner has answered, so the others do not wait for another push in its place. */
uint32_t sy_roster_need(const struct sy_roster *roster)
{
    uint32_t rejected = 0, accepted = 0;
    for (uint32_t m = 0; m < roster->end && accepted < roster->quorum; m++) {
        const struct sy_member *member = &roster->members[m];
        if (sy_is_training(member)) {
            *(sy_is_rejected(roster, member) ? &rejected : &accepted) += 1;
        }
    }
    return DL_MAX(roster->quorum - DL_MIN(roster->quorum - accepted, rejected), 1u);
}
