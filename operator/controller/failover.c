/* Gathers the facts for a syncer's failover, and carries out its steps (operator/reconcile/failover.h). */
#include <string.h>

#include "common/mem.h"
#include "operator/controller/turn.h"

#define WATCH_NS OP_SECOND

static bool is_enabled(const struct op_job *job)
{
    enum dl_failover_mode mode = job->failover.mode;
    return job->guest == NULL && (mode == DL_FAILOVER_ALWAYS || (mode == DL_FAILOVER_AUTO && job->failover.is_default));
}

/* --- what the syncers say --- */

static const struct op_pod *pod_of(const struct op_bucket *bucket, const struct dl_learner_status *learner)
{
    for (uint32_t i = 0; i < bucket->count; i++) {
        const struct op_pod *pod = &bucket->pods[i]->pod;
        if (pod->kind == OP_LEARNER && pod->id == learner->learner && strcmp(pod->uid, learner->uid) == 0) {
            return pod;
        }
    }
    return NULL;
}

/* Witnesses are on different nodes than the syncer and each other, so that one loss does not take them all. */
static void take_status(struct op_failover_shard *shard, const struct op_held_pod *syncer,
                        const struct dl_job_status *view)
{
    const char *nodes[OP_WITNESSES_MAX + 1] = {syncer->pod.node};
    uint32_t count = 0;
    shard->has_checkpoint = view->failover.has_checkpoint;
    shard->has_remote_standby = false;
    memset(shard->witnesses, 0, sizeof shard->witnesses);
    for (uint32_t i = 0; i < view->learner_count; i++) {
        const struct dl_learner_status *learner = &view->learners[i];
        shard->has_remote_standby = shard->has_remote_standby || (learner->is_standby && learner->is_remote);
        const struct op_pod *pod =
            learner->is_standby && count < OP_WITNESSES_MAX ? pod_of(syncer->bucket, learner) : NULL;
        for (uint32_t k = 0; pod != NULL && k <= count; k++) {
            pod = strcmp(pod->node, nodes[k]) != 0 ? pod : NULL;
        }
        if (pod != NULL) {
            shard->witnesses[count++] = op_witness_of(pod);
            nodes[count] = pod->node;
        }
    }
}

void op_failover_on_poll(struct op_controller *c, struct op_job *job, uint32_t shard, const struct dl_job_status *view)
{
    const struct op_bucket *bucket = op_store_bucket(c, job->uid);
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        struct op_held_pod *held = bucket->pods[i];
        if (held->pod.kind != OP_SYNCER || held->pod.id != shard) {
            continue;
        }
        held->unanswered = view != NULL ? 0 : held->unanswered + 1;
        if (view != NULL) {
            held->heard_ns = op_loop_now_ns(c->loop);
            take_status(&job->failover.shards[shard], held, view);
        }
    }
}

/* --- facts --- */

static bool is_on_ready_nodes(const struct turn *t, const struct op_pod *learner)
{
    for (uint32_t i = 0; i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        if (pod->kind != OP_LEARNER || pod->id != learner->id || pod->incarnation != learner->incarnation) {
            continue;
        }
        const struct op_node *node = op_map_get(&t->c->nodes, pod->node);
        if (!pod->is_up || pod->is_leaving || pod->is_disrupted || (node != NULL && !node->is_ready)) {
            return false;
        }
    }
    return true;
}

static bool has_witness(const struct turn *t, const struct op_failover_shard *shard)
{
    for (uint32_t i = 0; i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        for (int k = 0; pod->kind == OP_LEARNER && k < OP_WITNESSES_MAX; k++) {
            if (shard->witnesses[k] == op_witness_of(pod) && is_on_ready_nodes(t, pod)) {
                return true;
            }
        }
    }
    return false;
}

/* An operator that may not watch nodes has to assume so. */
static bool has_usable_node(const struct op_controller *c)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(&c->nodes, &place, &key, &value)) {
        if (((const struct op_node *)value)->is_usable) {
            return true;
        }
    }
    return c->nodes.count == 0;
}

static struct op_failover_facts facts_of(const struct turn *t, const struct op_held_pod *held)
{
    const struct op_job *job = t->job;
    const struct op_observed_set *set = job->set.observed;
    const struct op_failover_shard *shard = &job->failover.shards[held->pod.id];
    const struct op_node *node = op_map_get(&t->c->nodes, held->pod.node);
    bool is_needed =
        t->plan.syncers_wanted > 0 && !job->wanted.suspend && job->shards[held->pod.id].result == DL_STATUS_RESULT_NONE;
    bool is_well = held->pod.is_ready && (node == NULL || node->is_ready); /* Spares healthy jobs the searches. */
    uint32_t applied = 0;
    return (struct op_failover_facts){
        .pod = &held->pod,
        .node = node,
        .is_enabled = is_enabled(job) && is_needed && set != NULL,
        .is_finishing = t->plan.phase == OP_JOB_FINISHING,
        .has_witness = !is_well && has_witness(t, shard),
        .has_other_node = !is_well && has_usable_node(t->c),
        .is_term_applied = set != NULL && set->is_observed && dl_terms_read(set->terms, held->pod.id, &applied) &&
                           applied == shard->term,
        .is_claim_deleted = held->claim == OP_CLAIM_DELETED,
        .unanswered = held->unanswered,
        .silent_ns = t->now_ns - held->heard_ns,
        .learner_patience_ns = job->failover.learner_patience_ns,
        .now_ns = t->wall_ns,
    };
}

/* --- steps --- */

void op_failover_on_claim_deleted(struct op_controller *c, struct op_job *job, const char *pod,
                                  const struct op_result *result)
{
    char key[OP_KEY_MAX];
    struct op_held_pod *held = op_key_write(key, job->namespace, pod) ? op_map_get(&c->pods, key) : NULL;
    if (held == NULL || held->claim != OP_CLAIM_DELETING) {
        return;
    }
    bool is_done = result->rc == DL_OK || result->rc == DL_ENOTFOUND;
    held->claim = is_done ? OP_CLAIM_DELETED : OP_CLAIM_KEPT;
    job->failover.retry_ns = is_done ? 0 : op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS;
    job->failover.refusal.reason[0] = 0;
    if (!is_done) {
        op_act_problem(result, "Deletion of the lost syncer's claim", &job->failover.refusal);
    }
    op_controller_wake(c, job->key, 0);
}

static void carry_out(struct turn *t, struct op_held_pod *held, enum op_failover_step step)
{
    struct op_job *job = t->job;
    struct op_failover_shard *shard = &job->failover.shards[held->pod.id];
    switch (step) {
    case OP_FAILOVER_NONE: return;
    case OP_FAILOVER_WATCH:
    case OP_FAILOVER_NO_SOURCE:
    case OP_FAILOVER_AWAIT_TERM: break;
    case OP_FAILOVER_RAISE_TERM:
        op_failover_raise_term(shard, t->wall_ns);
        op_act_event(t->c, job, true, "TermRaised", "Failover", "%s and its volume are given up: term %u begins",
                     held->name, shard->term);
        break;
    case OP_FAILOVER_DELETE_CLAIM:
        if (held->claim == OP_CLAIM_KEPT && t->now_ns >= job->failover.retry_ns) {
            op_act_delete_claim(t->c, job, held);
        }
        break;
    case OP_FAILOVER_DELETE_POD:
        held->deleted_ns = held->is_forced ? held->deleted_ns : 0;
        held->is_forced = true;
        job->poll_failures = 0; /* Polls of the successor must not back off. */
        op_act_delete_pod(t->c, job, held, true);
        break;
    case OP_FAILOVER_RESTART: op_act_delete_pod(t->c, job, held, false); break;
    }
    job->poll_due_ns = DL_MIN(job->poll_due_ns, t->now_ns + 2 * WATCH_NS); /* Polls do not back off now. */
    op_controller_wake(t->c, job->key, t->now_ns + WATCH_NS);
}

/* Terms never go back, whichever of the status, the StatefulSet and the pods is the most recent. */
static void adopt_terms(const struct turn *t)
{
    struct op_failover_shard *shards = t->job->failover.shards;
    for (uint32_t i = 0, term = 0; t->job->set.observed != NULL && i < t->job->wanted.shards; i++) {
        if (dl_terms_read(t->job->set.observed->terms, i, &term)) {
            shards[i].term = DL_MAX(shards[i].term, term);
        }
    }
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        if (pod->has_term && pod->id < t->job->wanted.shards) {
            shards[pod->id].term = DL_MAX(shards[pod->id].term, pod->term);
        }
    }
}

/* After a failover the syncers keep their terms even if it is turned off, or their learners would refuse them. */
static void write_terms(struct op_job *job)
{
    uint32_t terms[DL_SPEC_SHARDS_MAX] = {0};
    bool has_terms = is_enabled(job);
    for (uint32_t i = 0; i < job->wanted.shards; i++) {
        terms[i] = job->failover.shards[i].term;
        has_terms = has_terms || terms[i] > 0;
    }
    dl_terms_write(terms, has_terms ? job->wanted.shards : 0, job->set.terms);
}

void op_turn_fail_over(struct turn *t)
{
    struct op_job *job = t->job;
    adopt_terms(t);
    for (uint32_t i = 0; job->wanted.suspend && i < job->wanted.shards; i++) {
        job->failover.shards[i].has_remote_standby = false; /* Remote learners exit too. */
    }
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        if (held->pod.kind == OP_SYNCER && held->pod.id < job->wanted.shards) {
            held->heard_ns = held->heard_ns != 0 ? held->heard_ns : t->now_ns;
            const struct op_failover_facts facts = facts_of(t, held);
            held->failover = op_failover_next(&job->failover.shards[held->pod.id], &facts);
            carry_out(t, held, held->failover);
        }
    }
    write_terms(job);
}

bool op_turn_note_failover(struct turn *t, const struct op_held_pod *held)
{
    if (held->failover < OP_FAILOVER_RAISE_TERM) {
        return false;
    }
    if (t->job->failover.refusal.reason[0] != 0) {
        t->problem = t->job->failover.refusal;
    } else {
        op_problem_set(&t->problem, "SyncerFailover", "pod %s is being replaced", held->name);
    }
    return true;
}
