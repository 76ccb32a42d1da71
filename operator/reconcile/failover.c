/* Chooses the next step of a syncer's failover (see failover.h). */
#include "operator/reconcile/failover.h"

#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/terms.h"

#define SECOND INT64_C(1000000000)
#define SILENCE_NS (15 * SECOND)
#define UNANSWERED_MIN 3
/* An autoscaler may need this long to bring a node to the volume's zone. */
#define UNSCHEDULABLE_NS (300 * SECOND)
/* Each recent failover doubles these waits, in case the cause follows the syncer from node to node. */
#define RECENT_NS (3600 * SECOND)
#define DOUBLINGS_MAX 6u

static const char *const witness_keys[OP_WITNESSES_MAX] = {"witness0", "witness1", "witness2", "witness3"};

uint32_t op_witness_of(const struct op_pod *pod)
{
    return (uint32_t)dl_hash64(pod->uid, strlen(pod->uid), pod->restarts) | 1;
}

static uint32_t recent_at(const struct op_failover_shard *shard, int64_t now_ns)
{
    return now_ns - shard->last_ns < RECENT_NS ? shard->recent : 0;
}

static bool is_suspect(const struct op_failover_facts *facts)
{
    return facts->pod->is_far_from_volume || op_syncer_is_stranded(facts->pod, facts->node);
}

static bool is_lost(const struct op_failover_facts *facts, uint32_t doublings)
{
    const struct op_pod *pod = facts->pod;
    if (pod->is_far_from_volume) {
        return facts->now_ns - pod->since_ns >= DL_MIN(UNSCHEDULABLE_NS, facts->learner_patience_ns / 2) << doublings;
    }
    bool is_polled = pod->is_up && pod->address[0] != 0;
    return is_suspect(facts) && (!is_polled || facts->unanswered >= UNANSWERED_MIN) &&
           facts->silent_ns >= SILENCE_NS << doublings;
}

/* A job that is finishing has no time to repeat the work since its last checkpoint. */
static bool has_source(const struct op_failover_shard *shard, const struct op_failover_facts *facts)
{
    return facts->has_witness || shard->has_remote_standby || (shard->has_checkpoint && !facts->is_finishing);
}

static enum op_failover_step resume(const struct op_failover_shard *shard, const struct op_failover_facts *facts)
{
    if (!facts->is_term_applied) {
        return OP_FAILOVER_AWAIT_TERM;
    }
    if (facts->is_claim_deleted) {
        return OP_FAILOVER_DELETE_POD;
    }
    if (!is_suspect(facts)) {
        return OP_FAILOVER_RESTART;
    }
    if (!facts->is_enabled) {
        return OP_FAILOVER_NONE;
    }
    return !is_lost(facts, 0)          ? OP_FAILOVER_WATCH
           : !has_source(shard, facts) ? OP_FAILOVER_NO_SOURCE
                                       : OP_FAILOVER_DELETE_CLAIM;
}

enum op_failover_step op_failover_next(const struct op_failover_shard *shard, const struct op_failover_facts *facts)
{
    bool is_off = facts->node != NULL && facts->node->is_shut_down; /* Then the volume may move with the pod. */
    if (!facts->pod->has_term || is_off) {
        return OP_FAILOVER_NONE;
    }
    if (facts->pod->term < shard->term) {
        return resume(shard, facts);
    }
    if (!facts->is_enabled || !is_suspect(facts) || shard->term == DL_TERM_MAX) {
        return OP_FAILOVER_NONE;
    }
    if (!is_lost(facts, DL_MIN(recent_at(shard, facts->now_ns), DOUBLINGS_MAX)) || !facts->has_other_node) {
        return OP_FAILOVER_WATCH;
    }
    return has_source(shard, facts) ? OP_FAILOVER_RAISE_TERM : OP_FAILOVER_NO_SOURCE;
}

void op_failover_raise_term(struct op_failover_shard *shard, int64_t now_ns)
{
    shard->term++;
    shard->recent = recent_at(shard, now_ns) + 1;
    shard->last_ns = now_ns;
}

void op_failover_save(const struct op_failover_shard *shard, struct dl_json_out *out)
{
    dl_json_object_begin(out, NULL);
    if (shard->term > 0) {
        dl_json_put_u64(out, "term", shard->term);
        dl_json_put_u64(out, "recent", shard->recent);
        dl_json_put_i64(out, "last", shard->last_ns / SECOND);
    }
    dl_json_put_bool(out, "checkpoint", shard->has_checkpoint);
    dl_json_put_bool(out, "remote", shard->has_remote_standby);
    for (int i = 0; i < OP_WITNESSES_MAX && shard->witnesses[i] != 0; i++) {
        dl_json_put_u64(out, witness_keys[i], shard->witnesses[i]);
    }
    dl_json_object_end(out);
}

void op_failover_restore(struct op_failover_shard *shard, const cJSON *saved)
{
    *shard = (struct op_failover_shard){.term = DL_MIN(dl_json_u32(saved, "term", 0), (uint32_t)DL_TERM_MAX),
                                        .recent = dl_json_u32(saved, "recent", 0),
                                        .last_ns = dl_json_u32(saved, "last", 0) * SECOND,
                                        .has_checkpoint = dl_json_bool(saved, "checkpoint", false),
                                        .has_remote_standby = dl_json_bool(saved, "remote", false)};
    for (int i = 0; i < OP_WITNESSES_MAX; i++) {
        shard->witnesses[i] = dl_json_u32(saved, witness_keys[i], 0);
    }
}
