/* Adds up Kubernetes resource requests, and compares a syncer's resources with its model. */
#include "operator/render/resources.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/model_config.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"
#include "common/tensor/layout.h"
#include "operator/render/objects_internal.h"

#define MIB (UINT64_C(1) << 20)
#define PROCESS_BYTES (64 * MIB) /* A syncer without a model. */
#define VERSIONS_KEPT 2
#define CHECKPOINTS_KEPT 5
#define SCRATCH_FRAGMENTS 3

/* `kind` is "requests" or "limits". */
static const cJSON *resource_list(const cJSON *container, const char *kind)
{
    return cJSON_GetObjectItemCaseSensitive(cJSON_GetObjectItemCaseSensitive(container, "resources"), kind);
}

static double amount(const cJSON *container, const char *kind, const char *resource, double otherwise)
{
    const cJSON *item = cJSON_GetObjectItemCaseSensitive(resource_list(container, kind), resource);
    if (cJSON_IsString(item)) {
        return op_quantity(item->valuestring);
    }
    return cJSON_IsNumber(item) ? item->valuedouble : otherwise;
}

double op_container_request(const cJSON *container, const char *resource)
{
    return amount(container, "requests", resource, amount(container, "limits", resource, 0));
}

/* Init containers run one at a time, beside the sidecars that were started before them. */
static double pod_request(const cJSON *pod_spec, const char *resource)
{
    double running = 0, peak = 0;
    const cJSON *container;
    cJSON_ArrayForEach(container, cJSON_GetObjectItemCaseSensitive(pod_spec, "initContainers"))
    {
        double request = op_container_request(container, resource);
        peak = fmax(peak, running + request);
        running += strcmp(dl_json_text(container, "restartPolicy", ""), "Always") == 0 ? request : 0;
    }
    cJSON_ArrayForEach(container, cJSON_GetObjectItemCaseSensitive(pod_spec, "containers"))
    {
        running += op_container_request(container, resource);
    }
    return fmax(peak, running);
}

static void put_totals(const cJSON *pod_spec, const cJSON *resources, uint32_t pods, cJSON *out)
{
    for (const cJSON *item = cJSON_IsObject(resources) ? resources->child : NULL; item != NULL; item = item->next) {
        char text[48];
        bool is_cpu = strcmp(item->string, "cpu") == 0;
        snprintf(text, sizeof text, "%.0f%s", pod_request(pod_spec, item->string) * pods * (is_cpu ? 1000 : 1),
                 is_cpu ? "m" : "");
        op_tree_text(out, item->string, text);
    }
}

void op_pod_requests(const cJSON *pod_spec, uint32_t pods, cJSON *out)
{
    static const char *const lists[] = {"initContainers", "containers"};
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        const cJSON *container;
        cJSON_ArrayForEach(container, cJSON_GetObjectItemCaseSensitive(pod_spec, lists[i]))
        {
            put_totals(pod_spec, resource_list(container, "requests"), pods, out);
            put_totals(pod_spec, resource_list(container, "limits"), pods, out);
        }
    }
}

struct op_syncer_needs op_syncer_needs(const struct dl_spec *spec, uint64_t parameters, uint32_t learners)
{
    uint64_t fragments = DL_MAX(spec->sync.fragments, 1u), shards = DL_MAX(spec->syncer.shards, 1u);
    uint64_t fragment_elements = (parameters / fragments + DL_BLOCK - 1) / DL_BLOCK * DL_BLOCK;
    uint64_t shard_elements = (fragments + shards - 1) / shards * fragment_elements;
    uint64_t state_bytes = shard_elements * sizeof(float) * dl_syncer_arrays(&spec->sync);
    enum dl_codec update_codec = dl_sync_streams(&spec->sync) ? DL_CODEC_INT8 : spec->sync.broadcast_compression;
    return (struct op_syncer_needs){
        .memory_bytes = state_bytes + dl_codec_bytes(update_codec, shard_elements) +
                        learners * dl_codec_bytes(spec->sync.compression, fragment_elements) +
                        SCRATCH_FRAGMENTS * sizeof(float) * fragment_elements,
        .disk_bytes =
            state_bytes * (spec->syncer.checkpoint_seconds > 0 ? VERSIONS_KEPT + CHECKPOINTS_KEPT : VERSIONS_KEPT),
    };
}

/* Counts one push per fragment rather than one per learner, so that scaling a job never restarts its syncers. */
uint64_t op_syncer_default_request_bytes(const struct dl_spec *spec, uint64_t parameters)
{
    uint64_t rclone_bytes = spec->bucket.url[0] != 0 ? 256 * MIB : 0;
    return PROCESS_BYTES + rclone_bytes + op_syncer_needs(spec, parameters, spec->sync.fragments).memory_bytes;
}

/* The memory that a syncer can count on: its limit, or else its request. */
static double syncer_memory_bytes(const struct dl_spec *spec, uint64_t built_in_parameters)
{
    cJSON *template = cJSON_Parse(spec->syncer.template_json);
    const cJSON *container = op_tree_named(op_tree_array(op_tree_object(template, "spec"), "containers"), "syncer");
    double by_default = (double)op_syncer_default_request_bytes(spec, built_in_parameters);
    double bytes = amount(container, "limits", "memory", amount(container, "requests", "memory", by_default));
    cJSON_Delete(template);
    return bytes;
}

/* Rounds an estimate up to whole GiB, with a quarter of headroom. */
static uint64_t recommended_gib(uint64_t bytes)
{
    return (bytes + bytes / 4) / (1024 * MIB) + 1;
}

void op_problem_of_syncer_size(const struct dl_spec *spec, uint64_t parameters, struct op_problem *out)
{
    char memory[160] = "", disk[128] = "";
    uint64_t built_in = op_spec_has_evaluator(spec) ? dl_model_parameters(&spec->training.model) : 0;
    parameters = built_in != 0 ? built_in : parameters;
    struct op_syncer_needs needs = op_syncer_needs(spec, parameters, spec->learners.replicas);
    if ((double)needs.memory_bytes > syncer_memory_bytes(spec, built_in)) {
        snprintf(memory, sizeof memory, "; give container syncer %" PRIu64 "Gi of memory in spec.syncer.template",
                 recommended_gib(needs.memory_bytes));
    }
    if ((double)needs.disk_bytes > op_quantity(spec->syncer.storage_size)) {
        snprintf(disk, sizeof disk, "; set spec.syncer.storage.size to %" PRIu64 "Gi",
                 recommended_gib(needs.disk_bytes));
    }
    out->reason[0] = 0;
    if (memory[0] != 0 || disk[0] != 0) {
        op_problem_set(out, "SyncerTooSmall", "the syncers are too small for %" PRIu64 " parameters%s%s", parameters,
                       memory, disk);
    }
}
