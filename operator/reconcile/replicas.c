/* Finds out who has set a job's learners.replicas, and whether it is still current (see replicas.h). */
#include "operator/reconcile/replicas.h"

#include <stdlib.h>
#include <string.h>

enum writer { BY_OPERATOR = 1, BY_SCALING = 2, BY_MANIFEST = 4 };

static const cJSON *learners_field(const cJSON *job, const char *key)
{
    return dl_json_member(dl_json_member(dl_json_member(job, "spec"), "learners"), key);
}

static uint32_t sum_pools(const cJSON *job)
{
    const cJSON *pools = learners_field(job, "pools"), *pool;
    uint32_t sum = 0;
    cJSON_ArrayForEach(pool, pools)
    {
        sum += dl_json_u32(pool, "replicas", 0);
    }
    return cJSON_GetArraySize(pools) > 0 ? sum : 1;
}

/* Returns a set of enum writer. Client-side apply does not take over a field whose value it leaves the same. */
static unsigned find_writers(const cJSON *metadata)
{
    cJSON *applied = cJSON_Parse(
        dl_json_text(dl_json_member(metadata, "annotations"), "kubectl.kubernetes.io/last-applied-configuration", ""));
    unsigned writers = learners_field(applied, "replicas") != NULL ? BY_MANIFEST : 0;
    cJSON_Delete(applied);
    const cJSON *entry;
    cJSON_ArrayForEach(entry, dl_json_member(metadata, "managedFields"))
    {
        const cJSON *spec = dl_json_member(dl_json_member(entry, "fieldsV1"), "f:spec");
        if (dl_json_member(dl_json_member(spec, "f:learners"), "f:replicas") != NULL) {
            writers |= strcmp(dl_json_text(entry, "subresource", ""), "scale") == 0  ? BY_SCALING
                       : strcmp(dl_json_text(entry, "manager", ""), OP_MANAGER) == 0 ? BY_OPERATOR
                                                                                     : BY_MANIFEST;
        }
    }
    return writers;
}

static enum op_replicas_step choose_step(const cJSON *job, uint32_t sum)
{
    const cJSON *metadata = dl_json_member(job, "metadata");
    const char *recorded = dl_json_text(dl_json_member(metadata, "annotations"), OP_ANNOTATION_POOL_SUM, NULL);
    if (learners_field(job, "replicas") == NULL) {
        return OP_REPLICAS_DERIVE;
    }
    unsigned writers = find_writers(metadata);
    if ((writers & BY_MANIFEST) != 0) {
        return recorded != NULL ? OP_REPLICAS_RELEASE : OP_REPLICAS_KEEP;
    }
    if (sum == 0 && dl_json_u32(dl_json_member(dl_json_member(job, "spec"), "learners"), "min", 1) > 0) {
        return OP_REPLICAS_KEEP; /* Pools without replicas only say where the learners run. */
    }
    if (recorded != NULL) {
        return strtoull(recorded, NULL, 10) != sum ? OP_REPLICAS_DERIVE : OP_REPLICAS_KEEP;
    }
    /* Earlier versions wrote no annotation. An upgrade must not resize their jobs, so those wait for an edit. */
    bool is_edited =
        dl_json_u64(metadata, "generation", 0) > dl_json_u64(dl_json_member(job, "status"), "observedGeneration", 0);
    return writers == BY_OPERATOR && is_edited ? OP_REPLICAS_DERIVE : OP_REPLICAS_KEEP;
}

struct op_replicas op_replicas_decide(const cJSON *job)
{
    uint32_t sum = sum_pools(job);
    return (struct op_replicas){.step = choose_step(job, sum), .pool_sum = sum};
}
