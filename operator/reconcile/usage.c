/* Counts and stores a job's GPU hours (see usage.h). */
#include "operator/reconcile/usage.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"

#define HOUR 3600.0

/* clang-format off */
#define DL_RECORD struct op_usage
static const struct dl_record_field usage_record = DL_TABLE(
    DL_VALUE("countedUntil", counted_until), DL_VALUE("hasTokens", has_tokens),
    DL_VALUE("tokensMerged", tokens_merged), DL_VALUE("tokensLost", tokens_lost));
#undef DL_RECORD

#define DL_RECORD struct op_pool_usage
static const struct dl_record_field pool_record = DL_TABLE(
    DL_VALUE("pool", pool), DL_VALUE("held", held), DL_VALUE("training", training), DL_VALUE("starting", starting),
    DL_VALUE("lost", lost), DL_VALUE("tokens", tokens));
#undef DL_RECORD
/* clang-format on */

static struct op_pool_usage *find(struct op_usage *usage, const char *pool)
{
    for (struct op_pool_usage *it = usage->pools; it < usage->pools + usage->count; it++) {
        if (strcmp(it->pool, pool) == 0) {
            return it;
        }
    }
    return NULL;
}

static struct op_pool_usage *find_or_add(struct op_usage *usage, const char *pool)
{
    struct op_pool_usage *found = find(usage, pool);
    if (found == NULL && usage->count < OP_USAGE_POOLS_MAX) {
        found = &usage->pools[usage->count++];
        snprintf(found->pool, sizeof found->pool, "%s", usage->count < OP_USAGE_POOLS_MAX ? pool : "(others)");
    }
    return found != NULL ? found : &usage->pools[OP_USAGE_POOLS_MAX - 1];
}

void op_usage_begin(struct op_usage *usage, int64_t wall_ns)
{
    usage->now = fmax((double)wall_ns * 1e-9, usage->counted_until);
    for (struct op_pool_usage *it = usage->pools; it < usage->pools + usage->count; it++) {
        it->gpus_gone = it->gpus;
        it->gpus = 0;
    }
}

void op_usage_add(struct op_usage *usage, const struct op_gpu_holder *holder, const struct dl_job_status *view)
{
    if (!(holder->gpus > 0)) {
        return;
    }
    struct op_pool_usage *pool = find_or_add(usage, holder->pool);
    const struct dl_learner_status *seen = view != NULL ? holder->seen : NULL;
    double since = (double)holder->since_ns * 1e-9;
    double seconds = fmax(usage->now - fmax(since, usage->counted_until), 0), hours = holder->gpus * seconds / HOUR;
    pool->gpus += holder->gpus;
    pool->gpus_gone -= since <= usage->counted_until ? holder->gpus : 0;
    pool->held += hours;
    bool has_stepped = view == NULL ? holder->is_running : seen != NULL && seen->step > 0; /* It outlasts an outage. */
    if (holder->is_learner && !has_stepped) {
        pool->starting += hours;
    } else if (holder->is_learner && (seen == NULL || seen->link == DL_LINK_CONNECTED)) {
        pool->training += hours;
    }
}

/* Moves the time of `tokens` from training to lost, or back if they are negative. */
static void lose(struct op_pool_usage *pool, double tokens)
{
    double hours = pool->tokens > 0 ? tokens / pool->tokens * (pool->training + pool->lost) : 0;
    hours = fmax(fmin(hours, pool->training), -pool->lost);
    pool->training -= hours;
    pool->lost += hours;
}

/* The syncers have exact totals only for the whole job. The learners that they list say which pool has which part. */
static void share_out(struct op_usage *usage, const struct dl_job_status *view, double tokens, bool of_losses,
                      double parts[OP_USAGE_POOLS_MAX])
{
    double weights[OP_USAGE_POOLS_MAX] = {}, sum = 0;
    for (const struct dl_learner_status *it = view->learners; it < view->learners + view->learner_count; it++) {
        const struct op_pool_usage *pool = it->is_remote ? NULL : find(usage, it->pool);
        double weight = of_losses ? it->tokens_lost : it->link == DL_LINK_CONNECTED ? it->tokens_per_second : 0;
        weight = fmax(weight, 0);
        sum += weight;
        if (pool != NULL) {
            weights[pool - usage->pools] += weight;
        }
    }
    for (uint32_t i = 0, is_unlisted = sum == 0; i < usage->count && is_unlisted; i++) {
        sum += weights[i] = usage->pools[i].training;
    }
    for (uint32_t i = 0; i < usage->count; i++) {
        parts[i] = sum > 0 ? tokens * weights[i] / sum : 0;
    }
}

static void follow_tokens(struct op_usage *usage, const struct dl_job_status *view)
{
    double merged = view->tokens_merged - usage->tokens_merged, lost = view->tokens_lost - usage->tokens_lost;
    double computed[OP_USAGE_POOLS_MAX] = {}, wasted[OP_USAGE_POOLS_MAX] = {}, all = 0;
    bool is_rollback = merged < 0;
    share_out(usage, view, is_rollback ? 0 : merged + lost, false, computed);
    share_out(usage, view, lost, true, wasted);
    for (uint32_t i = 0; i < usage->count; i++) {
        all += usage->pools[i].tokens;
    }
    for (uint32_t i = 0; i < usage->count && usage->has_tokens; i++) {
        struct op_pool_usage *pool = &usage->pools[i];
        pool->tokens += computed[i];
        lose(pool, !is_rollback ? wasted[i] : all > 0 ? -merged * pool->tokens / all : 0);
    }
    usage->has_tokens = true;
    usage->tokens_merged = view->tokens_merged;
    usage->tokens_lost = view->tokens_lost;
}

void op_usage_end(struct op_usage *usage, const struct dl_job_status *view)
{
    bool has_changed = false; /* A job without GPUs keeps its status as it is. */
    for (struct op_pool_usage *it = usage->pools; it < usage->pools + usage->count; it++) {
        /* A pod's end brings a count, so one that is gone has lasted until now. */
        it->held += fmax(it->gpus_gone, 0) * (usage->now - usage->counted_until) / HOUR;
        has_changed = has_changed || it->gpus > 0 || it->gpus_gone > 0;
    }
    usage->counted_until = has_changed ? usage->now : usage->counted_until;
    /* Before the warm-up, a restarted syncer may not have loaded its totals. */
    if (usage->count > 0 && view != NULL && view->shards_heard == view->shards && isfinite(view->tokens_lost) &&
        view->phase >= DL_STATUS_WARMUP) {
        follow_tokens(usage, view);
    }
}

void op_usage_put(const struct op_usage *usage, const char *key, struct dl_json_out *out)
{
    if (usage->count > 0) {
        dl_json_object_begin(out, key);
        dl_record_put(&usage_record, usage, DL_FORM_JOB, out);
        dl_record_put_array(&pool_record, "pools", usage->pools, usage->count, DL_FORM_JOB, out);
        dl_json_object_end(out);
    }
}

void op_usage_parse(const cJSON *object, struct op_usage *usage)
{
    *usage = (struct op_usage){};
    dl_record_parse(&usage_record, object, usage);
    usage->count = dl_record_parse_array(&pool_record, object, "pools", usage->pools, OP_USAGE_POOLS_MAX);
    for (uint32_t i = 0; i < usage->count; i++) {
        dl_text_make_plain(usage->pools[i].pool, false);
    }
}
