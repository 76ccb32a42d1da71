/* Works out what is known of each shard, from its syncer's answers and the cluster's objects (see failover.h). */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/reconcile/failover_internal.h"

#define SAMPLE_NS (20 * SECOND)   /* The rate of rounds is measured over at least this time. */
#define VERDICT_NS (120 * SECOND) /* By then Kubernetes has marked the node of a silent syncer, if that is the cause. */

static uint32_t digest_of(const char *uid, uint32_t seed)
{
    return (uint32_t)dl_hash64(uid, strlen(uid), seed) | 1;
}

/* Identifies the process in a learner's pod, since a restarted one has no weights. */
static uint32_t witness_of(const struct op_pod *pod)
{
    return digest_of(pod->uid, pod->restarts);
}

static const struct op_node *node_of(const struct op_failover_sight *sight, const struct op_pod *pod)
{
    return sight->find_node(sight->nodes, pod->node);
}

struct op_failover_facts op_failover_facts_of(struct op_failover *failover, const struct op_failover_sight *sight,
                                              uint32_t index)
{
    struct op_failover_shard *shard = &failover->shards[index];
    struct op_failover_facts facts = {.sight = sight, .index = index, .shard = shard};
    for (uint32_t i = 0; i < sight->pod_count; i++) {
        facts.pod = sight->pods[i]->kind == OP_SYNCER && sight->pods[i]->id == index ? sight->pods[i] : facts.pod;
    }
    for (const struct op_claim *claim = sight->claims; claim < sight->claims + sight->claim_count; claim++) {
        if (claim->shard == index) {
            facts.claim_count++;
            facts.claim = claim->number == shard->at.claim ? claim : facts.claim;
            facts.fallback = claim->number == shard->at.fallback ? claim : facts.fallback;
        }
    }
    const struct op_pod *pod = facts.pod;
    uint32_t digest = digest_of(pod != NULL ? pod->uid : "", 0);
    if (shard->pod != digest) {
        shard->pod = digest;
        shard->answered_ns = sight->now_ns;
        shard->unanswered = 0;
        shard->sample_ns = 0;
        shard->is_electing = shard->is_serving = false;
        shard->loading[0] = 0;
    }
    if (sight->is_coming[index]) { /* A pod that is still on its way cannot answer. */
        shard->answered_ns = sight->now_ns;
    }
    facts.silent_ns = sight->now_ns - shard->answered_ns;
    facts.node = pod != NULL ? node_of(sight, pod) : NULL;
    facts.is_suspect = pod != NULL && (pod->is_far_from_volume || op_syncer_is_stranded(pod, facts.node));
    /* Somebody has deleted the claim, and only a pod of an earlier term may still hold it. */
    facts.is_doomed = facts.fallback != NULL && facts.fallback->is_leaving &&
                      (pod == NULL || (pod->claim == shard->at.fallback && pod->term < shard->at.term));
    return facts;
}

void op_failover_add(struct op_failover_plan *plan, struct op_failover_step step)
{
    plan->is_urgent = true;
    if (plan->step_count < OP_FAILOVER_STEPS_MAX) {
        plan->steps[plan->step_count++] = step;
    }
}

uint64_t op_failover_round_at(const struct op_failover_shard *shard, int64_t wall_ns)
{
    double seconds = (double)DL_MAX(wall_ns - shard->heard_ns, INT64_C(0)) / 1e9;
    return shard->round + (uint64_t)fmin(ceil(shard->rounds_per_second * seconds), 1e15);
}

bool op_failover_is_recorded(const struct op_failover_facts *facts)
{
    const struct op_observed_set *set = facts->sight->set;
    return set != NULL && set->is_observed &&
           memcmp(&set->shards[facts->index], &facts->shard->at, sizeof(struct op_term)) == 0;
}

/* --- witnesses --- */

static bool is_on_ready_nodes(const struct op_failover_sight *sight, const struct op_pod *learner)
{
    for (uint32_t i = 0; i < sight->pod_count; i++) {
        const struct op_pod *pod = sight->pods[i];
        if (pod->kind != OP_LEARNER || pod->id != learner->id || pod->incarnation != learner->incarnation) {
            continue;
        }
        const struct op_node *node = node_of(sight, pod);
        if (!pod->is_up || pod->is_leaving || pod->is_disrupted || (node != NULL && !node->is_ready)) {
            return false;
        }
    }
    return true;
}

bool op_failover_has_witness(const struct op_failover_facts *facts)
{
    for (uint32_t i = 0; i < facts->sight->pod_count; i++) {
        const struct op_pod *pod = facts->sight->pods[i];
        for (int k = 0; pod->kind == OP_LEARNER && k < OP_WITNESSES_MAX; k++) {
            if (facts->shard->witnesses[k] == witness_of(pod) && is_on_ready_nodes(facts->sight, pod)) {
                return true;
            }
        }
    }
    return false;
}

bool op_failover_is_witness(const struct op_failover *failover, const struct op_pod *pod)
{
    uint32_t digest = witness_of(pod);
    for (uint32_t i = 0; i < failover->count && pod->kind == OP_LEARNER; i++) {
        const struct op_failover_shard *shard = &failover->shards[i];
        for (int k = 0; k < OP_WITNESSES_MAX && !shard->is_serving; k++) {
            if (shard->witnesses[k] == digest) {
                return true;
            }
        }
    }
    return false;
}

bool op_failover_may_be_seeded(const struct op_failover_facts *facts)
{
    for (uint32_t i = 0; i < facts->sight->pod_count; i++) {
        const struct op_pod *pod = facts->sight->pods[i];
        if (pod->kind == OP_LEARNER && pod->started_ns <= facts->shard->heard_ns &&
            is_on_ready_nodes(facts->sight, pod)) {
            return true;
        }
    }
    return op_failover_has_witness(facts);
}

static const struct op_pod *pod_of(const struct op_failover_sight *sight, const struct dl_learner_status *learner)
{
    for (uint32_t i = 0; i < sight->pod_count; i++) {
        const struct op_pod *pod = sight->pods[i];
        if (pod->kind == OP_LEARNER && pod->id == learner->learner && strcmp(pod->uid, learner->uid) == 0) {
            return pod;
        }
    }
    return NULL;
}

/* Witnesses are on different nodes than the syncer and each other, so that one loss does not take them all. A syncer
 * that has just restarted lists none, although its learners still hold the weights, so the last ones then stay. */
static void take_sources(const struct op_failover_facts *facts, const struct dl_job_status *status)
{
    struct op_failover_shard *shard = facts->shard;
    const char *nodes[OP_WITNESSES_MAX + 1] = {facts->pod->node};
    uint32_t witnesses[OP_WITNESSES_MAX] = {0}, count = 0;
    shard->has_checkpoint = status->failover.has_checkpoint;
    shard->has_remote_standby = false;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *learner = &status->learners[i];
        shard->has_remote_standby = shard->has_remote_standby || (learner->is_standby && learner->is_remote);
        const struct op_pod *pod =
            learner->is_standby && count < OP_WITNESSES_MAX ? pod_of(facts->sight, learner) : NULL;
        for (uint32_t k = 0; pod != NULL && k <= count; k++) {
            pod = strcmp(pod->node, nodes[k]) != 0 ? pod : NULL;
        }
        if (pod != NULL) {
            witnesses[count++] = witness_of(pod);
            nodes[count] = pod->node;
        }
    }
    if (count > 0) {
        memcpy(shard->witnesses, witnesses, sizeof witnesses);
    }
}

/* --- polls --- */

/* A syncer reports a version only once it is on disk. */
static bool shows_weights(const struct dl_job_status *status)
{
    bool shows = status->phase > DL_STATUS_SEEDING;
    for (uint32_t i = 0; i < status->fragment_count; i++) {
        shows = shows && status->fragments[i].version > 0;
    }
    return shows;
}

/* The saved time stands still while the job does, so that an idle job's status is not written again and again. */
static void take_progress(const struct op_failover_facts *facts, uint64_t round)
{
    struct op_failover_shard *shard = facts->shard;
    int64_t now_ns = facts->sight->now_ns, span_ns = now_ns - shard->sample_ns;
    bool is_first = shard->sample_ns == 0 || round < shard->sample_round;
    if (is_first || span_ns >= SAMPLE_NS) {
        double rate =
            is_first ? shard->rounds_per_second : (double)(round - shard->sample_round) * 1e9 / (double)span_ns;
        shard->rounds_per_second = rate;
        shard->sample_round = round;
        shard->sample_ns = now_ns;
    }
    if (round != shard->round || shard->rounds_per_second > 0) {
        shard->heard_ns = facts->sight->wall_ns;
    }
    shard->round = round;
    shard->stored = facts->fallback != NULL ? digest_of(facts->fallback->uid, 0) : 0;
}

void op_failover_on_poll(struct op_failover *failover, const struct op_failover_sight *sight, const struct op_pod *pod,
                         const struct dl_job_status *status, const char *notice)
{
    if (pod->id >= sight->shards || !op_failover_reserve(failover, sight->shards)) {
        return;
    }
    const struct op_failover_facts facts = op_failover_facts_of(failover, sight, pod->id);
    struct op_failover_shard *shard = facts.shard;
    const char *loading = status == NULL ? strstr(notice, DL_NOTICE_RESTORING) : NULL;
    loading = loading != NULL ? loading : "";
    snprintf(shard->loading, sizeof shard->loading, "%.*s", (int)strcspn(loading, "\n\\\""), loading);
    shard->is_electing = status == NULL && strstr(notice, DL_NOTICE_ELECTING) != NULL;
    shard->is_serving = status != NULL && shows_weights(status);
    shard->unanswered = status != NULL || shard->is_electing || loading[0] != 0 ? 0 : shard->unanswered + 1;
    shard->answered_ns = shard->unanswered == 0 ? sight->now_ns : shard->answered_ns;
    if (!shard->is_serving) {
        return;
    }
    shard->pod_round = status->round;
    take_sources(&facts, status);
    if (pod->claim == shard->at.fallback) {
        take_progress(&facts, status->round);
    } else if (pod->claim == shard->at.claim) {
        shard->has_weights = true;
        shard->trial_round = status->round;
        shard->is_from_learners = shard->is_from_learners || status->failover.is_from_learners;
    }
}

/* --- risk --- */

/* Terms never go back, whichever of the status, the StatefulSet and the pod is the most recent. */
static void adopt(struct op_failover_shard *shard, struct op_term seen)
{
    if (seen.term > shard->at.term) {
        shard->has_weights = shard->is_from_learners = false;
        shard->at = seen;
    } else if (seen.term == shard->at.term && seen.claim == shard->at.claim && !op_term_is_trial(seen)) {
        shard->at = seen;
    }
}

static enum op_risk risk_of(const struct op_failover_facts *facts)
{
    const struct op_failover_shard *shard = facts->shard;
    uint32_t stored = facts->fallback != NULL ? digest_of(facts->fallback->uid, 0) : 0;
    bool is_unproven = shard->stored != 0 ? facts->sight->knows_claims && shard->stored != stored : shard->at.term > 0;
    bool lacks_weights = op_term_is_trial(shard->at) ? !shard->has_weights : facts->is_doomed || is_unproven;
    bool is_certain = lacks_weights || (facts->is_suspect && !(shard->is_serving && facts->pod->is_up));
    bool is_possible = shard->unanswered > 0 && facts->silent_ns < VERDICT_NS;
    if (!(is_certain || is_possible) || !op_failover_has_witness(facts)) {
        return OP_RISK_NONE;
    }
    return is_certain ? OP_RISK_CERTAIN : OP_RISK_POSSIBLE;
}

static enum op_availability availability_of(const struct op_failover_facts *facts)
{
    const struct op_failover_shard *shard = facts->shard;
    const struct op_pod *pod = facts->pod;
    bool is_replaced = pod != NULL && (pod->claim != shard->at.claim || (pod->has_term && pod->term < shard->at.term));
    if (pod == NULL || !pod->is_up || pod->is_leaving || is_replaced || shard->is_electing || shard->loading[0] != 0) {
        return OP_SYNCERS_DOWN;
    }
    return shard->is_serving ? OP_SYNCERS_UP : facts->is_suspect ? OP_SYNCERS_DOWN : OP_SYNCERS_UNSURE;
}

enum op_availability op_failover_availability(struct op_failover *failover, const struct op_failover_sight *sight)
{
    enum op_availability worst = OP_SYNCERS_UP;
    for (uint32_t i = 0; i < sight->shards && i < failover->count; i++) {
        const struct op_failover_facts facts = op_failover_facts_of(failover, sight, i);
        worst = DL_MAX(worst, availability_of(&facts));
    }
    return worst;
}

enum op_risk op_failover_observe(struct op_failover *failover, const struct op_failover_sight *sight)
{
    enum op_risk risk = OP_RISK_NONE;
    failover->is_direct = failover->is_direct || (sight->set != NULL && sight->set->is_direct);
    for (uint32_t i = 0; i < sight->shards && op_failover_reserve(failover, sight->shards); i++) {
        struct op_failover_shard *shard = &failover->shards[i];
        if (sight->set != NULL) {
            adopt(shard, sight->set->shards[i]);
        }
        const struct op_pod *pod = op_failover_facts_of(failover, sight, i).pod;
        if (pod != NULL && pod->has_term && pod->term > shard->at.term) {
            adopt(shard, (struct op_term){.term = pod->term, .claim = pod->claim, .fallback = shard->at.fallback});
        }
        if (pod != NULL && pod->node[0] != 0 && !op_term_is_trial(shard->at) && pod->claim == shard->at.claim) {
            snprintf(shard->node, sizeof shard->node, "%s", pod->node);
        }
        failover->is_direct = failover->is_direct || shard->at.claim != 0;
        shard->has_remote_standby = shard->has_remote_standby && !sight->is_suspended; /* Remote learners exit too. */
        const struct op_failover_facts facts = op_failover_facts_of(failover, sight, i);
        enum op_risk own = sight->is_enabled && !sight->has_ended[i] ? risk_of(&facts) : OP_RISK_NONE;
        risk = DL_MAX(risk, own);
    }
    return risk;
}
