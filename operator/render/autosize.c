/* Derives the syncers' resources from the estimates of resources.h (see autosize.h). */
#include "operator/render/autosize.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>

#include "common/env.h"
#include "common/mem.h"
#include "operator/reconcile/admission.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

#define MIB 0x1p20
#define GIB 0x1p30
#define INITIAL_PARAMETERS_MAX 2000000 /* Such a model fits into the default request. */
#define MEMORY_HEADROOM 1.5            /* For the uncompressed first upload, and for mirrors. */
#define VOLUME_HEADROOM 1.25
#define PARAMETERS_PER_CORE 5e8
#define CORES_MIN 0.1

static const cJSON *syncer_container(cJSON *template)
{
    return op_tree_named(op_tree_array(op_tree_object(template, "spec"), "containers"), "syncer");
}

static bool omits_memory(const struct dl_spec *spec)
{
    cJSON *template = cJSON_Parse(spec->syncer.template_json);
    bool omits = op_container_request(syncer_container(template), "memory") <= 0;
    cJSON_Delete(template);
    return omits;
}

static double memory_wanted(const struct dl_spec *spec, uint64_t parameters)
{
    return MEMORY_HEADROOM * (double)op_syncer_default_request_bytes(spec, parameters);
}

static double volume_wanted(const struct dl_spec *spec, uint64_t parameters)
{
    return VOLUME_HEADROOM * (double)op_syncer_needs(spec, parameters, 0).disk_bytes;
}

void op_autosize_on_spec(struct op_autosize *sizing, const struct dl_spec *spec, bool omits_volume)
{
    const uint64_t billion = 1000000000;
    double volume_max = op_quantity(spec->syncer.storage_size) / volume_wanted(spec, billion) * (double)billion;
    sizing->omits_volume = omits_volume;
    sizing->initial_max = spec->invitation[0] != 0 ? UINT64_MAX
                          : omits_memory(spec)     ? INITIAL_PARAMETERS_MAX
                          : omits_volume           ? (uint64_t)volume_max
                                                   : UINT64_MAX;
}

bool op_autosize_is_due(const struct op_autosize *sizing, uint64_t parameters)
{
    return sizing->is_enabled && parameters > DL_MAX(sizing->initial_max, sizing->parameters);
}

void op_autosize_grow(struct op_autosize *sizing, const struct op_autosize_caps *caps, const struct dl_spec *spec,
                      uint64_t parameters)
{
    uint64_t gib = (uint64_t)fmin(ceil(volume_wanted(spec, parameters) / GIB), caps->volume_bytes / GIB);
    sizing->parameters = parameters;
    sizing->volume_gib = DL_MAX(sizing->volume_gib, gib);
}

/* A request above a LimitRange's default limit is invalid, so the limit then rises with it. */
static void request(cJSON *container, const char *resource, const char *amount, bool needs_limit)
{
    if (op_container_request(container, resource) > 0) {
        return;
    }
    cJSON *resources = op_tree_object(container, "resources");
    op_tree_text(op_tree_object(resources, "requests"), resource, amount);
    if (needs_limit) {
        op_tree_text(op_tree_object(resources, "limits"), resource, amount);
    }
}

static void request_resources(const struct dl_spec *spec, uint64_t parameters, const struct op_autosize_caps *caps,
                              uint32_t violations, cJSON *container)
{
    char amount[32];
    if ((violations & OP_RANGE_MEMORY_TOO_SMALL) == 0) {
        snprintf(amount, sizeof amount, "%.0fMi", fmin(memory_wanted(spec, parameters), caps->memory_bytes) / MIB);
        request(container, "memory", amount, (violations & OP_RANGE_MEMORY_ABOVE_LIMIT) != 0);
    }
    double cores = fmin((double)parameters / spec->syncer.shards / PARAMETERS_PER_CORE, caps->cores);
    if (cores > CORES_MIN && (violations & (OP_RANGE_CPU_TOO_SMALL | OP_RANGE_CPU_TOO_LARGE)) == 0) {
        snprintf(amount, sizeof amount, "%.0fm", cores * 1000);
        request(container, "cpu", amount, (violations & OP_RANGE_CPU_ABOVE_LIMIT) != 0);
    }
}

bool op_autosize_apply(const struct op_autosize *sizing, const struct op_autosize_caps *caps, uint32_t range_violations,
                       struct dl_spec *spec)
{
    if (!sizing->is_enabled || sizing->initial_max == UINT64_MAX) {
        return true;
    }
    if (sizing->omits_volume && (double)sizing->volume_gib * GIB > op_quantity(spec->syncer.storage_size)) {
        snprintf(spec->syncer.storage_size, sizeof spec->syncer.storage_size, "%" PRIu64 "Gi", sizing->volume_gib);
    }
    char number[24];
    cJSON *template = cJSON_Parse(spec->syncer.template_json != NULL ? spec->syncer.template_json : "{}");
    const cJSON *pod = cJSON_GetObjectItemCaseSensitive(template, "spec");
    const cJSON *containers = cJSON_GetObjectItemCaseSensitive(pod, "containers");
    if ((pod != NULL && !cJSON_IsObject(pod)) || (containers != NULL && !cJSON_IsArray(containers))) {
        cJSON_Delete(template); /* Rendering reports the mistake. */
        return true;
    }
    cJSON *container = op_render_container(op_tree_object(template, "spec"), "syncer");
    if (!op_spec_has_evaluator(spec)) {
        snprintf(number, sizeof number, "%" PRIu64, DL_MAX(sizing->initial_max, sizing->parameters));
        op_render_variable(container, DL_ENV_PARAMETERS_MAX, number, NULL);
    }
    if (sizing->parameters != 0) {
        request_resources(spec, sizing->parameters, caps, range_violations, container);
    }
    char *text = container != NULL ? cJSON_PrintUnformatted(template) : NULL;
    cJSON_Delete(template);
    if (text != NULL) {
        free(spec->syncer.template_json);
        spec->syncer.template_json = text;
    }
    return text != NULL;
}

void op_autosize_problem(const struct op_autosize *sizing, const struct op_autosize_caps *caps,
                         const struct dl_spec *spec, struct op_problem *out)
{
    uint64_t parameters = sizing->parameters;
    if (!sizing->is_enabled || parameters == 0) {
        return;
    }
    double memory_max = omits_memory(spec) ? caps->memory_bytes : HUGE_VAL;
    double volume_max =
        sizing->omits_volume ? fmax(caps->volume_bytes, op_quantity(spec->syncer.storage_size)) : HUGE_VAL;
    double memory = memory_wanted(spec, parameters), volume = volume_wanted(spec, parameters);
    DL_AUTO_FREE struct dl_spec *trial = malloc(sizeof *trial);
    if (trial == NULL || (memory / MEMORY_HEADROOM <= memory_max && volume / VOLUME_HEADROOM <= volume_max)) {
        return;
    }
    *trial = *spec;
    char advice[96] = "Set";
    while (trial->syncer.shards++ < DL_MIN(spec->sync.fragments, (uint32_t)DL_SPEC_SHARDS_MAX)) {
        if (memory_wanted(trial, parameters) <= memory_max && volume_wanted(trial, parameters) <= volume_max) {
            snprintf(advice, sizeof advice, "Create the job again with spec.syncer.shards: %u, or set",
                     trial->syncer.shards);
            break;
        }
    }
    op_problem_set(out, "SyncerTooSmall",
                   "%" PRIu64 " parameters need more than the chart's syncerSizing allows for one shard. %s %.0fGi of "
                   "memory in spec.syncer.template and spec.syncer.storage.size: %.0fGi",
                   parameters, advice, ceil(memory / GIB), ceil(volume / GIB));
}
