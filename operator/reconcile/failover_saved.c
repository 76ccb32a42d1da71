/* Holds a job's failover state, and writes it to the job's status and its StatefulSet (see failover.h). */
#include <stdio.h>
#include <stdlib.h>

#include "common/mem.h"
#include "operator/reconcile/failover_internal.h"

static const char *const witness_keys[OP_WITNESSES_MAX] = {"witness0", "witness1", "witness2", "witness3"};

struct op_failover *op_failover_new(void)
{
    return calloc(1, sizeof(struct op_failover));
}

void op_failover_free(struct op_failover *failover)
{
    if (failover != NULL) {
        free(failover->shards);
        free(failover);
    }
}

bool op_failover_reserve(struct op_failover *failover, uint32_t shards)
{
    if (shards <= failover->count) {
        return true;
    }
    struct op_failover_shard *grown = realloc(failover->shards, shards * sizeof *grown);
    if (grown == NULL) {
        return false;
    }
    for (failover->shards = grown; failover->count < shards; failover->count++) {
        grown[failover->count] = (struct op_failover_shard){0};
    }
    return true;
}

struct op_term op_failover_term(const struct op_failover *failover, uint32_t shard)
{
    return shard < failover->count ? failover->shards[shard].at : (struct op_term){0};
}

/* After a failover the syncers keep their terms even if it is turned off, or their learners would refuse them. */
void op_failover_record(const struct op_failover *failover, const struct op_failover_sight *sight,
                        struct op_syncer_set *set)
{
    uint32_t terms[DL_SPEC_SHARDS_MAX] = {0}, claims[DL_SPEC_SHARDS_MAX] = {0}, fallbacks[DL_SPEC_SHARDS_MAX] = {0};
    bool has_terms = sight->is_enabled, are_adopted = true;
    if (failover->count < sight->shards) {
        return; /* Memory was short, so the last record stands. */
    }
    for (uint32_t i = 0; i < sight->shards; i++) {
        struct op_term at = failover->shards[i].at;
        terms[i] = at.term;
        claims[i] = at.claim;
        fallbacks[i] = at.fallback;
        has_terms = has_terms || at.term > 0;
    }
    for (uint32_t i = 0; i < sight->pod_count; i++) {
        are_adopted = are_adopted && (sight->pods[i]->kind != OP_SYNCER || sight->pods[i]->is_direct);
    }
    dl_terms_write(terms, has_terms ? sight->shards : 0, set->terms);
    dl_terms_write(claims, failover->is_direct ? sight->shards : 0, set->claims);
    dl_terms_write(fallbacks, failover->is_direct ? sight->shards : 0, set->fallbacks);
    set->is_idle = failover->is_direct && (are_adopted || sight->set == NULL || sight->set->replicas == 0);
}

static void put_unless_zero(struct dl_json_out *out, const char *key, uint64_t value)
{
    if (value != 0) {
        dl_json_put_u64(out, key, value);
    }
}

void op_failover_save(const struct op_failover *failover, struct dl_json_out *out)
{
    dl_json_put_bool(out, "direct", failover->is_direct);
    dl_json_array_begin(out, "failover");
    for (uint32_t s = 0; s < failover->count; s++) {
        const struct op_failover_shard *shard = &failover->shards[s];
        dl_json_object_begin(out, NULL);
        put_unless_zero(out, "term", shard->at.term);
        put_unless_zero(out, "claim", shard->at.claim);
        put_unless_zero(out, "fallback", shard->at.fallback);
        put_unless_zero(out, "recent", shard->recent);
        put_unless_zero(out, "last", (uint64_t)(shard->last_ns / SECOND));
        dl_json_put_bool(out, "checkpoint", shard->has_checkpoint);
        dl_json_put_bool(out, "remote", shard->has_remote_standby);
        for (int i = 0; i < OP_WITNESSES_MAX; i++) {
            put_unless_zero(out, witness_keys[i], shard->witnesses[i]);
        }
        put_unless_zero(out, "stored", shard->stored);
        dl_json_put_u64(out, "round", shard->round);
        put_unless_zero(out, "heard", (uint64_t)(shard->heard_ns / SECOND));
        put_unless_zero(out, "roundsPerHour", (uint64_t)(shard->rounds_per_second * 3600));
        dl_json_put_text(out, "node", shard->node);
        put_unless_zero(out, "roundAtLoss", shard->round_at_loss);
        if (shard->has_weights) {
            dl_json_put_u64(out, "trialRound", shard->trial_round);
            dl_json_put_bool(out, "fromLearners", shard->is_from_learners);
        }
        put_unless_zero(out, "floor", shard->floor);
        put_unless_zero(out, "empty", shard->empty);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static uint32_t term_at(const cJSON *saved, const char *key)
{
    return DL_MIN(dl_json_u32(saved, key, 0), (uint32_t)DL_TERM_MAX);
}

void op_failover_restore(struct op_failover *failover, const cJSON *saved, uint64_t rounds)
{
    const cJSON *shards = dl_json_member(saved, "failover");
    uint32_t count = DL_MIN((uint32_t)cJSON_GetArraySize(shards), (uint32_t)DL_SPEC_SHARDS_MAX);
    failover->is_direct = dl_json_bool(saved, "direct", false);
    for (uint32_t s = 0; s < count && op_failover_reserve(failover, count); s++) {
        const cJSON *item = cJSON_GetArrayItem(shards, (int)s);
        struct op_failover_shard *shard = &failover->shards[s];
        *shard = (struct op_failover_shard){
            .at = {.term = term_at(item, "term"),
                   .claim = term_at(item, "claim"),
                   .fallback = term_at(item, "fallback")},
            .recent = dl_json_u32(item, "recent", 0),
            .last_ns = dl_json_u32(item, "last", 0) * SECOND,
            .has_checkpoint = dl_json_bool(item, "checkpoint", false),
            .has_remote_standby = dl_json_bool(item, "remote", false),
            .stored = dl_json_u32(item, "stored", 0),
            .round = dl_json_u64(item, "round", rounds / count),
            .heard_ns = dl_json_u32(item, "heard", 0) * SECOND,
            .rounds_per_second = (double)dl_json_u64(item, "roundsPerHour", 0) / 3600,
            .round_at_loss = dl_json_u64(item, "roundAtLoss", 0),
            .has_weights = dl_json_member(item, "trialRound") != NULL,
            .is_from_learners = dl_json_bool(item, "fromLearners", false),
            .trial_round = dl_json_u64(item, "trialRound", 0),
            .floor = dl_json_u64(item, "floor", 0),
            .empty = term_at(item, "empty"),
        };
        snprintf(shard->node, sizeof shard->node, "%s", dl_json_text(item, "node", ""));
        for (int i = 0; i < OP_WITNESSES_MAX; i++) {
            shard->witnesses[i] = dl_json_u32(item, witness_keys[i], 0);
        }
    }
}
