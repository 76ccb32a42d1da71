/* Compares the access modes of the claims in a job's pools with the pods that may mount them (see shared_claims.h). */
#include "cli/submit/shared_claims.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/text/json.h"
#include "operator/reconcile/plan.h"
#include "operator/render/objects.h"

struct pool {
    cJSON *template;
    uint32_t pods; /* The most that it may have without being scaled. */
};

static const cJSON *volumes_of(const struct pool *pool)
{
    return dl_json_member(dl_json_member(pool->template, "spec"), "volumes");
}

static const char *claim_of(const cJSON *volume)
{
    return dl_json_text(dl_json_member(volume, "persistentVolumeClaim"), "claimName", "");
}

/* Returns the pool's first volume with this claim, or NULL. */
static const cJSON *find_volume(const struct pool *pool, const char *claim)
{
    const cJSON *volume;
    cJSON_ArrayForEach(volume, volumes_of(pool))
    {
        if (strcmp(claim_of(volume), claim) == 0) {
            return volume;
        }
    }
    return NULL;
}

/* Empty: the template names no node. */
static const char *node_of(const struct pool *pool)
{
    const cJSON *spec = dl_json_member(pool->template, "spec");
    const char *host = dl_json_text(dl_json_member(spec, "nodeSelector"), "kubernetes.io/hostname", "");
    return dl_json_text(spec, "nodeName", host);
}

/* A bound claim has the modes of its volume, which may be more than it has asked for. */
static bool has_mode(const cJSON *claim, const char *mode)
{
    const cJSON *modes = dl_json_member(dl_json_member(claim, "status"), "accessModes"), *item;
    modes = modes != NULL ? modes : dl_json_member(dl_json_member(claim, "spec"), "accessModes");
    cJSON_ArrayForEach(item, modes)
    {
        if (cJSON_IsString(item) && strcmp(item->valuestring, mode) == 0) {
            return true;
        }
    }
    return false;
}

/* Each claim is checked once, at the first volume that names it. */
static void check_volume(struct op_cluster *cluster, const struct pool *pools, uint32_t pool_count, const cJSON *volume)
{
    const char *name = claim_of(volume), *node = NULL;
    const cJSON *first = NULL;
    uint32_t pods = 0;
    bool is_pinned = true;
    for (const struct pool *pool = pools; pool < pools + pool_count; pool++) {
        const cJSON *own = find_volume(pool, name);
        first = first != NULL ? first : own;
        if (own != NULL && pool->pods > 0) {
            pods += pool->pods;
            node = node != NULL ? node : node_of(pool);
            is_pinned = is_pinned && node[0] != 0 && strcmp(node, node_of(pool)) == 0;
        }
    }
    DL_AUTO_JSON cJSON *claim = NULL;
    struct dl_err ignored;
    if (name[0] == 0 || first != volume || pods < 2 ||
        op_cluster_get(cluster, &op_res_claims, name, &claim, &ignored) != DL_OK || has_mode(claim, "ReadOnlyMany") ||
        has_mode(claim, "ReadWriteMany")) {
        return;
    }
    bool is_for_one_pod = has_mode(claim, "ReadWriteOncePod");
    if (is_for_one_pod || (!is_pinned && has_mode(claim, "ReadWriteOnce"))) {
        fprintf(stderr,
                "warning: claim %s is %s, but up to %u pods of the job mount it, and %s cannot start. Use a "
                "ReadOnlyMany or ReadWriteMany claim\n",
                name, is_for_one_pod ? "ReadWriteOncePod" : "ReadWriteOnce, so only one node can attach it", pods,
                is_for_one_pod ? "all but one" : "those on other nodes");
    }
}

static void count_pods(const struct dl_spec *spec, struct pool *pools)
{
    struct op_wanted wanted;
    uint32_t learners[DL_SPEC_POOLS_MAX] = {0};
    op_wanted_from_spec(spec, spec->learners.replicas, &wanted);
    for (uint32_t i = 0; i < wanted.pool_count; i++) {
        const struct op_wanted_pool *pool = &wanted.pools[i];
        learners[i] += DL_MAX(pool->replicas, pool->scavenge_max);
        learners[pool->fallback_pool] += DL_MIN(pool->replicas, pool->fallback_max);
    }
    for (uint32_t i = 0; i < wanted.pool_count; i++) {
        pools[i].pods = DL_MIN(learners[i], wanted.learners_max) * wanted.pools[i].sizes.max;
    }
    /* The evaluator has the first pool's volumes. */
    pools[0].pods += spec->invitation[0] == 0 && (op_spec_is_built_in(spec) || spec->evaluator.command.count > 0);
}

void op_shared_claims_warn(struct op_cluster *cluster, const cJSON *job)
{
    struct pool pools[DL_SPEC_POOLS_MAX] = {0};
    struct dl_spec *spec = NULL;
    struct dl_err ignored;
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(job);
    if (text == NULL || dl_spec_parse_stored(text, strlen(text), "the job", &spec, &ignored) != DL_OK) {
        return; /* The caller reports an invalid job. */
    }
    uint32_t count = spec->learners.pool_count;
    count_pods(spec, pools);
    for (uint32_t i = 0; i < count; i++) {
        pools[i].template = cJSON_Parse(spec->learners.pools[i].template_json);
    }
    for (uint32_t i = 0; i < count; i++) {
        const cJSON *volume;
        cJSON_ArrayForEach(volume, volumes_of(&pools[i]))
        {
            check_volume(cluster, pools, count, volume);
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        cJSON_Delete(pools[i].template);
    }
    dl_spec_free(spec);
}
