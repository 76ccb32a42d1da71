/* Rules between fields. Each refusal says the numbers and what would do.
 *
 * The same rules stand in dl_spec_rules for the API server, which also keeps the names of pools apart: their list is
 * keyed by name. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/bucket/url.h"
#include "common/mem.h"
#include "common/spec/internal.h"

#define SHARD_FRAGMENTS_MAX 6 /* Each fragment stalls every learner, which soon costs more than another shard. */

#define POOL_SUM                                                                                                       \
    "(has(self.learners.pools) && self.learners.pools.size() > 0 ? self.learners.pools.map(p, p.replicas).sum() : 1)"
#define REPLICAS "(has(self.learners.replicas) ? self.learners.replicas : " POOL_SUM ")"
/* The operator may have derived learners.replicas from the pools. It updates the value only after an edit of the pools
 * is stored, so the bounds in that edit must not be held against the old value. The API server's cost limit rules out
 * a sum over the old pools. */
#define FOLLOWS_POOLS                                                                                                  \
    "oldSelf.hasValue() && has(self.learners.replicas) && has(self.learners.pools) && "                                \
    "has(oldSelf.value().learners.replicas) && self.learners.replicas == oldSelf.value().learners.replicas && "        \
    "(!has(oldSelf.value().learners.pools) || self.learners.pools != oldSelf.value().learners.pools)"

/* Tuned fields have no default in the API server (tuned.c). */
#define SYNC_OF(object, name, preset) "(has(" object ".sync." name ") ? " object ".sync." name " : " preset ")"
#define SYNC(name, preset) SYNC_OF("self", name, preset)
#define SAME(name, preset) SYNC(name, preset) " == " SYNC_OF("oldSelf", name, preset)
/* A field that decides the merge rule cannot be added or changed. It may be removed: the syncers have recorded it. */
#define KEPT(name)                                                                                                     \
    "!has(self.sync." name ") || (has(oldSelf.sync." name ") && self.sync." name " == oldSelf.sync." name ")"
/* Whether `count` is within learners.max. Sums over the pools are costly, so each rule has as few as it can. */
#define WITHIN_MAX(count)                                                                                              \
    "(has(self.learners.max) ? " count " <= self.learners.max : " count " <= 16 || " count " <= " REACH ")"
#define REACH                                                                                                          \
    "(has(self.learners.pools) ? self.learners.pools.map(p, (p.scavenge.max > p.replicas ? p.scavenge.max : "          \
    "p.replicas) + (p.fallback.max > 0 ? 1 : 0)).sum() : 0)"
#define SHARDS "(has(self.syncer.shards) ? self.syncer.shards : 1)"
/* The operator names what it has chosen in the status, and then adds that to the spec. `kubectl replace` removes it. */
#define CHOSEN(name, otherwise)                                                                                        \
    "(has(self.status) && has(self.status.syncer) && has(self.status.syncer." name ") ? self.status.syncer." name      \
    " : " otherwise ")"
#define KEEPS_SHARDS                                                                                                   \
    "has(self.spec.syncer.shards) == has(oldSelf.spec.syncer.shards) || "                                              \
    "(has(self.spec.syncer.shards) ? self.spec.syncer.shards : oldSelf.spec.syncer.shards) == " CHOSEN("chosenShards", \
                                                                                                       "1")
#define KEEPS_FRAGMENTS                                                                                                \
    "!has(self.spec.sync.fragments) || has(oldSelf.spec.sync.fragments) || "                                           \
    "self.spec.sync.fragments == " CHOSEN("chosenFragments", "0")
#define IS_FIXED(name) "spec.sync." name " is fixed once the job exists; make a new job instead"
#define TOKENS_ONLY "the built-in trainer counts tokens: remove unit, or data.paths if you use your own trainer"

#define NEEDS_TUNING "sync.trafficBudget needs mode: decoupled and apply: rebase, where the interval can be tuned"
#define NEEDS_HOST "syncer.expose.type Ingress and Gateway need syncer.expose.host"
#define NEEDS_GATEWAY "syncer.expose.type Gateway needs syncer.expose.gateway"
#define HAS_NO_SYNCERS                                                                                                 \
    "invitation excludes syncer.shards, syncer.expose and bucket.url: the inviting job has the syncers"
#define POOL_SIZES "minPodsPerLearner must be podsPerLearner or below it by a multiple of podsPerLearnerStep"
#define POOL_FALLBACK "with fallback.max, fallback.pool must name another pool that has no fallback itself"

/* They stand at `spec`, or at what has no default of its own: the API server checks the defaults of an object before it
 * fills in the defaults inside it. */
const struct dl_rule dl_spec_rules[] = {
    {"", "self.metadata.name.size() <= 45 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')",
     "metadata.name: at most 45 of lower-case letters, digits and '-', a letter first"},
    {"", KEEPS_SHARDS, "spec.syncer.shards is fixed once the job exists; make a new job instead"},
    {"", KEEPS_FRAGMENTS, IS_FIXED("fragments")},
    {"spec", "self.invitation != '' || (has(self.training) && has(self.training.tokenBudget))",
     "training.tokenBudget is required, unless the job has an invitation"},
    {"spec.training", "self.model.width % self.model.heads == 0", "model.width must be a multiple of model.heads"},
    {"spec.training", "(self.model.width / self.model.heads) % 2 == 0",
     "model.width / model.heads must be even (rotary positions)"},
    {"spec.training", "self.model.kvHeads == 0 || self.model.heads % self.model.kvHeads == 0",
     "model.heads must be a multiple of model.kvHeads"},
    {"spec.training", "self.data.format != 'text' || self.model.vocabSize >= 256",
     "model.vocabSize must be at least 256 for data of format text"},
    {"spec.training", "self.unit == 'tokens' || !has(self.data.paths) || self.data.paths.size() == 0", TOKENS_ONLY},
    {"spec", "self.learners.min <= " REPLICAS " || (" FOLLOWS_POOLS " && self.learners.min <= " POOL_SUM ")",
     "learners.min must not exceed learners.replicas"},
    {"spec",
     "(has(self.learners.replicas) && " WITHIN_MAX(
         "self.learners.replicas") ") || ((!has(self.learners.replicas) || (" FOLLOWS_POOLS ")) && " POOL_SUM
                                   " <= (has(self.learners.max) ? self.learners.max : 1024))",
     "learners.replicas must not exceed learners.max"},
    {"spec",
     "!has(self.learners.pools) || self.learners.pools.all(p, p.minPodsPerLearner == 0 || "
     "(p.minPodsPerLearner <= p.podsPerLearner && "
     "(p.podsPerLearner - p.minPodsPerLearner) % p.podsPerLearnerStep == 0))",
     POOL_SIZES},
    {"spec",
     "!has(self.learners.pools) || self.learners.pools.all(p, p.fallback.max == 0 || (has(p.fallback.pool) && "
     "self.learners.pools.exists(q, q.name == p.fallback.pool && q.fallback.max == 0)))",
     POOL_FALLBACK},
    {"spec", "type(self.sync.quorum) != int || " WITHIN_MAX("self.sync.quorum"),
     "sync.quorum must not exceed learners.max"},
    {"spec", "type(self.sync.warmup.quorum) != int || " WITHIN_MAX("self.sync.warmup.quorum"),
     "sync.warmup.quorum must not exceed learners.max"},
    {"spec", SYNC("overlap", "2") " < " SYNC("interval", "24"), "sync.overlap must be below sync.interval"},
    {"spec",
     "self.sync.warmup.steps == 0 || self.sync.mode == 'synchronous' || "
     "self.sync.warmup.interval <= " SYNC("interval", "24"),
     "sync.warmup.interval must not exceed sync.interval (or set sync.warmup.steps: 0)"},
    {"spec", "self.sync.timeoutSeconds > 2.0 * self.sync.heartbeatSeconds",
     "sync.timeoutSeconds must be above twice sync.heartbeatSeconds, else one late heartbeat cuts a live connection"},
    {"spec", "!has(self.sync.apply) || self.sync.apply != 'rebase' || self.sync.applyAlpha == 0.0",
     "sync.apply: rebase and sync.applyAlpha exclude each other"},
    {"spec",
     "(self.sync.mode == 'decoupled' && self.sync.applyAlpha == 0.0 && "
     "(!has(self.sync.apply) || self.sync.apply == 'rebase')) || "
     "((!has(self.sync.compression) || self.sync.compression != 'int2') && "
     "(!has(self.sync.broadcastCompression) || self.sync.broadcastCompression in ['none', 'bf16']))",
     "sync.compression: int2 and an integer sync.broadcastCompression need mode: decoupled and apply: rebase"},
    {"spec",
     "self.sync.trafficBudget == 0.0 || (self.sync.mode == 'decoupled' && self.sync.applyAlpha == 0.0 && "
     "(!has(self.sync.apply) || self.sync.apply == 'rebase'))",
     NEEDS_TUNING},
    /* The syncers would keep the recorded value. */
    {"spec", "has(self.sync.interval) || " SAME("interval", "24"),
     "spec.sync.interval can be changed, but not removed"},
    {"spec", SAME("overlap", "2"), IS_FIXED("overlap")},
    {"spec", SAME("apply", "'overwrite'"), IS_FIXED("apply")},
    {"spec", SAME("compression", "'int8'"), IS_FIXED("compression")},
    {"spec", SAME("broadcastCompression", "'none'"), IS_FIXED("broadcastCompression")},
    {"spec", KEPT("outerOptimizer.type"), IS_FIXED("outerOptimizer.type")},
    {"spec", KEPT("merge.method"), IS_FIXED("merge.method")},
    {"spec", KEPT("layout"), IS_FIXED("layout")},
    {"spec", SHARDS " <= " SYNC("fragments", "24"), "syncer.shards must not exceed sync.fragments"},
    {"spec", "self.syncer.port == 0 || self.syncer.port + " SHARDS " <= 65536",
     "syncer.port + syncer.shards must not end beyond 65535"},
    {"spec", "self.bucket.url == '' || self.bucket.url.matches('" DL_BUCKET_URL_PATTERN "')",
     "bucket.url must be " DL_BUCKET_URL_FORMS},
    {"spec", "!(self.syncer.expose.type in ['Ingress', 'Gateway']) || self.syncer.expose.host != ''", NEEDS_HOST},
    {"spec", "self.syncer.expose.type != 'Gateway' || self.syncer.expose.gateway != ''", NEEDS_GATEWAY},
    {"spec", "self.invitation == '' || (" SHARDS " == 1 && self.syncer.expose.type == 'None' && self.bucket.url == '')",
     HAS_NO_SYNCERS},
};
const size_t dl_spec_rule_count = DL_COUNT_OF(dl_spec_rules);

uint32_t dl_count_resolve(struct dl_count_or_percent count, uint32_t of)
{
    uint64_t value = count.is_percent ? ((uint64_t)count.value * of + 99) / 100 : count.value;
    uint64_t most = DL_MAX(of, 1u);
    return (uint32_t)DL_MAX(DL_MIN(value, most), 1u);
}

static enum dl_rc check_training(struct dl_training_spec *t, struct dl_err *err)
{
    struct dl_model_spec *m = &t->model;
    m->kv_heads = m->kv_heads == 0 ? m->heads : m->kv_heads;
    m->ffn_width = m->ffn_width == 0 ? (m->width * 8u / 3 + 31) / 32 * 32 : m->ffn_width;
    if (m->width % m->heads != 0) {
        return dl_err_set(err, DL_EINVAL, "spec.training.model: width %u is not a multiple of heads %u", m->width,
                          m->heads);
    }
    if (m->width / m->heads % 2 != 0) {
        return dl_err_set(
            err, DL_EINVAL,
            "spec.training.model: width %u / heads %u = %u per head; rotary positions need an even number", m->width,
            m->heads, m->width / m->heads);
    }
    if (m->heads % m->kv_heads != 0) {
        return dl_err_set(err, DL_EINVAL, "spec.training.model: heads %u is not a multiple of kvHeads %u", m->heads,
                          m->kv_heads);
    }
    if (t->unit != DL_UNIT_TOKENS && t->data.paths.count > 0) {
        return dl_err_set(err, DL_EINVAL, "spec.training: " TOKENS_ONLY);
    }
    if (t->data.format == DL_DATA_TEXT && m->vocab_size < 256) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.training: model.vocabSize %u, but data of format text needs 256, a token a byte",
                          m->vocab_size);
    }
    return DL_OK;
}

/* The last pool takes what the others leave of learners.replicas, so that the one number which the scale subresource
 * moves is the sum. Scaled below what the others want, it is for the planner to cut those as well. */
static enum dl_rc share_out_replicas(struct dl_learners_spec *l, bool has_replicas, struct dl_err *err)
{
    uint64_t sum = 0;
    for (uint32_t i = 0; i < l->pool_count; i++) {
        sum += l->pools[i].replicas;
    }
    if (l->pool_count == 0) {
        l->pool_count = 1;
        enum dl_rc rc = dl_fields_preset(dl_pool_fields, dl_pool_field_count, &l->pools[0], err);
        if (rc != DL_OK) {
            return rc;
        }
        memcpy(l->pools[0].name, "default", sizeof "default");
    } else if (!has_replicas) {
        l->replicas = (uint32_t)sum; /* At most 16 pools of 1024. */
    }
    uint64_t others = sum - l->pools[l->pool_count - 1].replicas;
    l->pools[l->pool_count - 1].replicas = others < l->replicas ? l->replicas - (uint32_t)others : 0;
    return DL_OK;
}

static bool can_take_fallback(const struct dl_learners_spec *l, const char *name)
{
    for (uint32_t i = 0; i < l->pool_count; i++) {
        if (strcmp(l->pools[i].name, name) == 0) {
            return l->pools[i].fallback.max == 0;
        }
    }
    return false;
}

uint32_t dl_pools_reach(const struct dl_learners_spec *learners)
{
    uint32_t reach = 0;
    for (const struct dl_pool_spec *pool = learners->pools; pool < learners->pools + learners->pool_count; pool++) {
        reach += DL_MAX(pool->replicas, pool->scavenge.enabled ? pool->scavenge.max : 0u);
        reach += pool->fallback.max > 0; /* A returning learner joins before its substitute leaves. */
    }
    return reach;
}

uint32_t dl_shards_fragments_max(uint32_t shards)
{
    return shards < DL_SPEC_SHARDS_MAX ? SHARD_FRAGMENTS_MAX * shards : DL_SPEC_FRAGMENTS_MAX;
}

static enum dl_rc check_learners(struct dl_spec *spec, bool has_replicas, struct dl_err *err)
{
    struct dl_learners_spec *l = &spec->learners;
    if (!l->has_max) { /* It does not follow learners.replicas, because a change restarts the syncers. */
        l->max = DL_MIN(DL_MAX(dl_pools_reach(l), DL_LEARNERS_MAX_PRESET), (uint32_t)DL_SPEC_LEARNERS_MAX);
    }
    enum dl_rc rc = share_out_replicas(l, has_replicas, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (l->replicas > DL_SPEC_LEARNERS_MAX) {
        return dl_err_set(err, DL_EINVAL, "spec.learners: the pools have %u replicas, and a job can have at most %d",
                          l->replicas, DL_SPEC_LEARNERS_MAX);
    }
    if (l->min > l->replicas || l->replicas > l->max) {
        bool is_low = l->replicas < l->min;
        return dl_err_set(err, DL_EINVAL,
                          "spec.learners: replicas is %u, but the %s is %u; set spec.learners.%s to %u or %s",
                          l->replicas, is_low ? "minimum" : "maximum", is_low ? l->min : l->max, is_low ? "min" : "max",
                          l->replicas, is_low ? "less" : "more");
    }
    for (uint32_t i = 0; i < l->pool_count; i++) {
        const struct dl_pool_spec *pool = &l->pools[i];
        uint32_t min = pool->min_pods, max = pool->pods_per_learner;
        if (min != 0 && (min > max || (max - min) % pool->pods_step != 0)) {
            return dl_err_set(err, DL_EINVAL, "spec.learners.pools[%s]: " POOL_SIZES "; they are %u, %u and %u",
                              pool->name, min, max, pool->pods_step);
        }
        if (pool->fallback.max > 0 && !can_take_fallback(l, pool->fallback.pool)) {
            return dl_err_set(err, DL_EINVAL, "spec.learners.pools[%s]: " POOL_FALLBACK "; it is '%s'", pool->name,
                              pool->fallback.pool);
        }
    }
    const struct dl_count_or_percent quorums[] = {spec->sync.quorum, spec->sync.warmup.quorum};
    static const char *const names[] = {"spec.sync.quorum", "spec.sync.warmup.quorum"};
    for (size_t i = 0; i < DL_COUNT_OF(quorums); i++) {
        if (!quorums[i].is_percent && quorums[i].value > l->max) {
            return dl_err_set(err, DL_EINVAL,
                              "%s: %u, but there are never more than spec.learners.max = %u learners; use 1 to %u",
                              names[i], quorums[i].value, l->max, l->max);
        }
    }
    return DL_OK;
}

static enum dl_rc check_sync(const struct dl_spec *spec, struct dl_err *err)
{
    const struct dl_sync_spec *s = &spec->sync;
    if (s->overlap >= s->interval && s->overlap > 0) {
        return dl_err_set(err, DL_EINVAL, "spec.sync: overlap %u must be below interval %u", s->overlap, s->interval);
    }
    if (s->warmup.steps != 0 && s->warmup.interval > s->interval && s->mode == DL_SYNC_DECOUPLED) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.sync: warmup.interval %u must not exceed interval %u (or set warmup.steps: 0)",
                          s->warmup.interval, s->interval);
    }
    if (s->timeout_seconds <= 2 * s->heartbeat_seconds) {
        return dl_err_set(
            err, DL_EINVAL,
            "spec.sync: timeoutSeconds %g must be above twice heartbeatSeconds %g, else one late heartbeat cuts a "
            "live connection",
            s->timeout_seconds, s->heartbeat_seconds);
    }
    if (spec->syncer.shards > s->fragments) {
        return dl_err_set(err, DL_EINVAL, "spec.syncer.shards: %u shards, but only %u fragments to spread over them",
                          spec->syncer.shards, s->fragments);
    }
    if (s->apply == DL_APPLY_REBASE && s->apply_alpha > 0) {
        return dl_err_set(err, DL_EINVAL, "spec.sync: apply rebase and applyAlpha %g exclude each other",
                          s->apply_alpha);
    }
    if (!dl_sync_is_adaptive(s) && s->traffic_budget > 0) {
        return dl_err_set(err, DL_EINVAL, "spec." NEEDS_TUNING);
    }
    if (!dl_sync_is_adaptive(s) && (s->compression == DL_CODEC_INT2 || s->broadcast_compression > DL_CODEC_BF16)) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.sync: compression int2 and an integer broadcastCompression rely on error feedback, "
                          "which needs mode decoupled, apply rebase and no applyAlpha");
    }
    if (spec->syncer.port != 0 && spec->syncer.port + spec->syncer.shards - 1 > 65535) {
        return dl_err_set(err, DL_EINVAL, "spec.syncer.port: %u + %u shards ends beyond 65535", spec->syncer.port,
                          spec->syncer.shards);
    }
    return DL_OK;
}

static enum dl_rc check_sites(const struct dl_spec *spec, struct dl_err *err)
{
    const struct dl_expose_spec *expose = &spec->syncer.expose;
    if ((expose->type == DL_EXPOSE_INGRESS || expose->type == DL_EXPOSE_GATEWAY) && expose->host[0] == 0) {
        return dl_err_set(err, DL_EINVAL, "spec." NEEDS_HOST);
    }
    if (expose->type == DL_EXPOSE_GATEWAY && expose->gateway[0] == 0) {
        return dl_err_set(err, DL_EINVAL, "spec." NEEDS_GATEWAY);
    }
    bool has_syncers = spec->syncer.shards != 1 || expose->type != DL_EXPOSE_NONE || spec->bucket.url[0] != 0;
    return spec->invitation[0] != 0 && has_syncers ? dl_err_set(err, DL_EINVAL, "spec." HAS_NO_SYNCERS) : DL_OK;
}

enum dl_rc dl_spec_check(struct dl_spec *spec, bool has_replicas, struct dl_spec_warnings *warnings, struct dl_err *err)
{
    enum dl_rc rc = check_training(&spec->training, err);
    if (rc == DL_OK) {
        rc = check_learners(spec, has_replicas, err);
    }
    if (rc == DL_OK) {
        rc = check_sync(spec, err);
    }
    if (rc == DL_OK && spec->bucket.url[0] != 0 && !dl_is_bucket_url(spec->bucket.url)) {
        rc = dl_err_set(err, DL_EINVAL, "spec.bucket.url: '%.100s' is not " DL_BUCKET_URL_FORMS, spec->bucket.url);
    }
    if (rc == DL_OK) {
        rc = check_sites(spec, err);
    }
    if (rc == DL_OK && spec->invitation[0] == 0) {
        dl_spec_advise(spec, warnings);
    }
    return rc;
}
