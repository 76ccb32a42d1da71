/* Derives the syncers' resources from the model of common/sizing.h (see autosize.h). */
#include "operator/render/autosize.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/env.h"
#include "common/mem.h"
#include "common/sizing.h"
#include "common/spec/model_config.h"
#include "operator/reconcile/admission.h"
#include "operator/render/objects_internal.h"
#include "operator/render/resources.h"

#define MIB 0x1p20
#define GIB 0x1p30
#define INITIAL_PARAMETERS_MAX 2000000 /* Such a model fits into the default request. */
#define PARAMETERS_PER_CORE 5e8        /* For a relay, at the interval below. */
#define CORE_INTERVAL 24.0
#define CORES_MIN 0.1

static double gib_of(uint64_t bytes)
{
    return ceil((double)bytes / GIB);
}

/* What rendering requests by itself. It knows the built-in model. */
static double initial_memory(const struct dl_spec *spec)
{
    uint64_t parameters = op_spec_is_built_in(spec) ? dl_model_parameters(&spec->training.model) : 0;
    return (double)op_syncer_default_request_bytes(spec, parameters);
}

/* The largest model whose checkpoints the volume in the spec holds. */
static uint64_t parameters_within_volume(const struct dl_spec *spec)
{
    const uint64_t billion = 1000000000;
    double fixed = (double)dl_sizing_of(spec, 0, 0).volume_request;
    double per_billion = (double)dl_sizing_of(spec, billion, 0).volume_request - fixed;
    return (uint64_t)(fmax(op_quantity(spec->syncer.storage_size) - fixed, 0) / per_billion * (double)billion);
}

void op_autosize_on_spec(struct op_autosize *sizing, const struct dl_spec *spec, bool omits_volume)
{
    sizing->omits_volume = omits_volume;
    sizing->omits_memory = op_syncer_memory(spec) <= 0;
    sizing->written_bytes = op_quantity(spec->syncer.storage_size);
    sizing->initial_max = spec->invitation[0] != 0                         ? UINT64_MAX
                          : sizing->omits_memory || sizing->chooses_shards ? INITIAL_PARAMETERS_MAX
                          : omits_volume                                   ? parameters_within_volume(spec)
                                                                           : UINT64_MAX;
}

bool op_autosize_is_due(const struct op_autosize *sizing, uint64_t parameters)
{
    return sizing->is_enabled && parameters > DL_MAX(sizing->initial_max, sizing->parameters);
}

double op_autosize_volume_bytes(const struct op_autosize_caps *caps, const struct dl_spec *spec, uint64_t parameters)
{
    const struct dl_sizing needs = dl_sizing_of(spec, parameters, 0);
    /* `diloco check` also sizes a manifest whose command comes later, which names no data. */
    uint64_t results = op_spec_is_built_in(spec) && spec->training.data.paths.count > 0 ? 0 : needs.volume_results;
    return fmin(gib_of(needs.volume_request + results), floor(caps->volume_bytes / GIB)) * GIB;
}

void op_autosize_grow(struct op_autosize *sizing, const struct op_autosize_caps *caps, const struct dl_spec *spec,
                      uint64_t parameters)
{
    /* The learners are counted only now, so that scaling a job never restarts its syncers. */
    sizing->learners = dl_sizing_fleet(spec);
    const struct dl_sizing needs = dl_sizing_of(spec, parameters, sizing->learners);
    uint64_t gib = (uint64_t)(op_autosize_volume_bytes(caps, spec, parameters) / GIB);
    sizing->parameters = parameters;
    sizing->memory_mib = DL_MAX(sizing->memory_mib, needs.memory_request >> 20);
    sizing->volume_gib = DL_MAX(sizing->volume_gib, gib);
}

bool op_autosize_grow_relay(struct op_autosize *sizing, const struct op_autosize_caps *caps, const struct dl_spec *spec,
                            struct dl_relay_load load)
{
    if (!sizing->is_enabled || !sizing->omits_memory || load.learners < 2 ||
        load.parameters <= DL_MAX(sizing->parameters, (uint64_t)INITIAL_PARAMETERS_MAX)) {
        return false;
    }
    /* The model's size is the word of another job's owner, so this job's own size limits what that can cost. */
    uint32_t most = DL_MIN(load.shards, spec->learners.max);
    double needed = fmax((double)dl_sizing_relay(spec, load, most), caps->memory_bytes);
    while ((double)dl_sizing_relay(spec, load, sizing->relay_pods) > needed) {
        sizing->relay_pods++;
    }
    sizing->parameters = load.parameters;
    sizing->memory_mib = dl_sizing_relay(spec, load, sizing->relay_pods) >> 20;
    return true;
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

static double cores_of(const struct op_autosize *sizing, const struct dl_spec *spec, uint64_t parameters)
{
    if (spec->invitation[0] != 0 || parameters == 0) {
        double rate = fmax(CORE_INTERVAL / spec->sync.interval, 1);
        return (double)parameters / spec->syncer.shards / PARAMETERS_PER_CORE * rate;
    }
    struct dl_spec sized = *spec;
    sized.learners.has_max = true;
    sized.learners.max = sizing->learners != 0 ? sizing->learners : dl_sizing_fleet(spec);
    return dl_sizing_traffic(&sized, parameters, dl_sizing_step_seconds(parameters)).shard_cores;
}

static void request_resources(const struct op_autosize *sizing, const struct op_autosize_caps *caps,
                              const struct dl_spec *spec, uint32_t violations, cJSON *container)
{
    char amount[32];
    uint64_t parameters = sizing->is_enabled ? sizing->parameters : 0;
    double memory = parameters != 0 ? (double)op_syncer_default_request_bytes(spec, parameters) : initial_memory(spec);
    memory = spec->invitation[0] != 0 ? 0 : memory; /* A relay gets `memory_mib`. */
    bool is_sized = parameters != 0 || (double)sizing->memory_mib * MIB > memory;
    if (is_sized && (violations & OP_RANGE_MEMORY_TOO_SMALL) == 0) {
        memory = fmax(memory, (double)sizing->memory_mib * MIB);
        snprintf(amount, sizeof amount, "%.0fMi", (parameters != 0 ? fmin(memory, caps->memory_bytes) : memory) / MIB);
        request(container, "memory", amount, parameters != 0 && (violations & OP_RANGE_MEMORY_ABOVE_LIMIT) != 0);
    }
    double cores = fmin(cores_of(sizing, spec, parameters), caps->cores);
    if (cores > CORES_MIN && (violations & (OP_RANGE_CPU_TOO_SMALL | OP_RANGE_CPU_TOO_LARGE)) == 0) {
        snprintf(amount, sizeof amount, "%.0fm", cores * 1000);
        request(container, "cpu", amount, (violations & OP_RANGE_CPU_ABOVE_LIMIT) != 0);
    }
}

bool op_autosize_apply(const struct op_autosize *sizing, const struct op_autosize_caps *caps, uint32_t range_violations,
                       struct dl_spec *spec)
{
    spec->zone = sizing->zone;
    bool is_relay = spec->invitation[0] != 0;
    if ((is_relay ? sizing->parameters == 0 : sizing->initial_max == UINT64_MAX) ||
        (!sizing->is_enabled && sizing->memory_mib == 0)) {
        return true;
    }
    spec->syncer.shards = is_relay ? DL_MAX(sizing->relay_pods, 1u) : spec->syncer.shards;
    if (sizing->is_enabled && sizing->omits_volume &&
        (double)sizing->volume_gib * GIB > op_quantity(spec->syncer.storage_size)) {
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
    if (sizing->is_enabled && !is_relay && !op_spec_is_built_in(spec)) {
        snprintf(number, sizeof number, "%" PRIu64, DL_MAX(sizing->initial_max, sizing->parameters));
        op_render_variable(container, DL_ENV_PARAMETERS_MAX, number, NULL);
    }
    request_resources(sizing, caps, spec, range_violations, container);
    char *text = container != NULL ? cJSON_PrintUnformatted(template) : NULL;
    cJSON_Delete(template);
    if (text != NULL) {
        free(spec->syncer.template_json);
        spec->syncer.template_json = text;
    }
    return text != NULL;
}

void op_autosize_predict(struct op_autosize *sizing, bool omits_shards, bool omits_volume, uint64_t parameters,
                         struct dl_spec *spec)
{
    const struct op_autosize_caps caps = {op_quantity(DL_SIZING_MEMORY_MAX), DL_SIZING_CORES_MAX,
                                          op_quantity(DL_SIZING_VOLUME_MAX)};
    struct op_problem ignored;
    *sizing = (struct op_autosize){.is_enabled = true, .chooses_shards = omits_shards};
    op_autosize_on_spec(sizing, spec, omits_volume);
    if (op_autosize_is_due(sizing, parameters) &&
        op_autosize_choose(sizing, &caps, parameters, omits_shards, spec, &ignored)) {
        op_autosize_grow(sizing, &caps, spec, parameters);
    }
    (void)!op_autosize_apply(sizing, &caps, 0, spec);
}

void op_autosize_output(const struct op_autosize *sizing, const struct dl_spec *spec, uint64_t parameters,
                        char out[sizeof spec->syncer.storage_size])
{
    uint64_t needed = dl_sizing_of(spec, parameters, 0).output_request;
    double gib = fmax(gib_of(needed), sizing->omits_volume ? (double)sizing->output_gib : 0);
    if ((double)needed > sizing->written_bytes || sizing->omits_volume) {
        snprintf(out, sizeof spec->syncer.storage_size, "%.0fGi", fmax(gib, ceil(sizing->written_bytes / GIB)));
    } else {
        memcpy(out, spec->syncer.storage_size, sizeof spec->syncer.storage_size);
    }
}

/* --- advice --- */

struct room { /* What one shard has, in bytes. */
    double memory, volume;
};

static double given_memory(const struct dl_spec *spec)
{
    return op_syncer_memory(spec) > 0 ? op_syncer_memory(spec) : initial_memory(spec);
}

double op_autosize_requested_cores(const struct dl_spec *spec)
{
    DL_AUTO_JSON cJSON *template = cJSON_Parse(spec->syncer.template_json);
    const cJSON *containers = dl_json_member(dl_json_member(template, "spec"), "containers");
    return op_container_request(op_tree_named(containers, "syncer"), "cpu");
}

static double given_cores(const struct dl_spec *spec)
{
    double cores = op_autosize_requested_cores(spec);
    return cores > 0 ? cores : CORES_MIN;
}

const char *op_autosize_totals(const struct dl_spec *spec, char out[OP_TOTALS_TEXT_MAX])
{
    double shards = spec->syncer.shards;
    snprintf(out, OP_TOTALS_TEXT_MAX, "%.1f cores, %.1f GiB of memory and %.0f GiB of disk", shards * given_cores(spec),
             shards * given_memory(spec) / GIB, shards * op_quantity(spec->syncer.storage_size) / GIB);
    return out;
}

const char *op_autosize_capped(const struct op_autosize *sizing, const struct dl_spec *written,
                               const struct dl_spec *sized, char out[OP_TOTALS_TEXT_MAX])
{
    const struct dl_sizing needs = dl_sizing_of(sized, sizing->parameters, sizing->learners);
    bool cores =
        op_autosize_requested_cores(written) <= 0 && cores_of(sizing, sized, sizing->parameters) > DL_SIZING_CORES_MAX;
    bool memory = sizing->omits_memory && (double)needs.memory_request > op_quantity(DL_SIZING_MEMORY_MAX);
    bool disk = sizing->omits_volume && (double)needs.volume_request > op_quantity(DL_SIZING_VOLUME_MAX);
    snprintf(out, OP_TOTALS_TEXT_MAX, "%s%s%s%s%s", cores ? "cores" : "", cores && memory ? ", " : "",
             memory ? "memory" : "", (cores || memory) && disk ? ", " : "", disk ? "disk" : "");
    return out;
}

/* The shards cannot change any more. A syncer uses idle cores beyond its request, but needs its memory. */
void op_autosize_no_room(const struct dl_spec *spec, uint32_t waiting, const char *refusal, struct op_problem *out)
{
    bool lacks_memory = strstr(refusal, "Insufficient memory") != NULL;
    const char *otherwise =
        !lacks_memory && given_cores(spec) > CORES_MIN
            ? ", or request cpu: 100m for the container syncer in spec.syncer.template, which may lengthen the interval"
        : lacks_memory && waiting == spec->syncer.shards ? ", or create the job again with more syncer.shards"
                                                         : "";
    op_problem_set(
        out, OP_PROBLEM_UNSCHEDULABLE,
        "%u of %u syncers find no node. Each needs %.2f cores and %.1f GiB: add nodes with that much free%s. "
        "The scheduler says: %s",
        waiting, spec->syncer.shards, given_cores(spec), given_memory(spec) / GIB, otherwise, refusal);
}

static struct dl_shard_limits limits_of(struct room room, uint64_t parameters, bool keeps_fragments)
{
    return (struct dl_shard_limits){.memory = (uint64_t)fmin(room.memory, 0x1p63),
                                    .volume = (uint64_t)fmin(room.volume, 0x1p63),
                                    .step_seconds = dl_sizing_step_seconds(parameters),
                                    .keeps_fragments = keeps_fragments};
}

static void advise_split(const struct dl_spec *spec, uint64_t parameters, struct room room, char *out, size_t size)
{
    struct dl_shard_limits limits = limits_of(room, parameters, false);
    limits.omits_mirrors = true;
    struct dl_spec split = *spec;
    if (dl_sizing_choose_shards(&split, parameters, &limits)) {
        char fragments[48] = "";
        if (split.sync.fragments != spec->sync.fragments) {
            snprintf(fragments, sizeof fragments, " and spec.sync.fragments: %u", split.sync.fragments);
        }
        snprintf(out, size, ". Or create the job again with spec.syncer.shards: %u%s", split.syncer.shards, fragments);
    }
}

void op_autosize_problem(const struct op_autosize *sizing, const struct op_autosize_caps *caps,
                         const struct dl_spec *spec, uint64_t parameters, struct op_problem *out)
{
    const struct dl_sizing needs = dl_sizing_of(spec, parameters, spec->learners.replicas);
    const struct room given = {given_memory(spec), op_quantity(spec->syncer.storage_size)};
    bool is_sized = sizing->is_enabled && sizing->parameters != 0;
    const struct room most = {is_sized && sizing->omits_memory ? caps->memory_bytes : given.memory,
                              is_sized && sizing->omits_volume ? fmax(caps->volume_bytes, given.volume) : given.volume};
    /* A user may choose a volume for fewer checkpoints, but the chart's limit must not choose it silently. */
    bool is_volume_capped = is_sized && sizing->omits_volume && (double)needs.volume_request > most.volume &&
                            given.volume + GIB > caps->volume_bytes;
    bool is_memory_capped = is_sized && sizing->omits_memory && (double)needs.memory_least > most.memory;
    char memory[96] = "", volume[64] = "", split[128] = "";
    if ((double)needs.memory_least > given.memory) {
        snprintf(memory, sizeof memory, "; give container syncer %.0fGi of memory in spec.syncer.template",
                 gib_of(needs.memory_request));
    }
    if ((double)needs.volume_least > given.volume || is_volume_capped) {
        snprintf(volume, sizeof volume, "; set spec.syncer.storage.size to %.0fGi", gib_of(needs.volume_request));
    }
    out->kind = OP_PROBLEM_NONE;
    if (memory[0] == 0 && volume[0] == 0) {
        return;
    }
    bool is_capped = is_memory_capped || is_volume_capped;
    if (is_capped) {
        advise_split(spec, parameters, most, split, sizeof split);
    }
    op_problem_set(out, OP_PROBLEM_SYNCER_TOO_SMALL, "the syncers are too small for %" PRIu64 " parameters%s%s%s%s",
                   parameters, is_capped ? ", at the limits of the chart's syncerSizing" : "", memory, volume, split);
}

/* --- a new job's shards --- */

static void explain_obstacle(const struct dl_spec *spec, uint64_t parameters, bool may_split, struct room most,
                             struct op_problem *out)
{
    char memory[48] = "", volume[48] = "", split[128] = "";
    struct dl_spec finest = *spec;
    if (may_split) {
        finest.sync.fragments = spec->sync.tuned.fragments
                                    ? DL_SPEC_FRAGMENTS_MAX / spec->sync.fragments * spec->sync.fragments
                                    : spec->sync.fragments;
        finest.syncer.shards = DL_MIN(finest.sync.fragments, (uint32_t)DL_SPEC_SHARDS_MAX);
    } else {
        advise_split(spec, parameters, most, split, sizeof split);
    }
    const struct dl_sizing needs = dl_sizing_of(&finest, parameters, spec->learners.replicas);
    if ((double)needs.memory_request > most.memory) {
        snprintf(memory, sizeof memory, " maxMemory: %.0fGi", gib_of(needs.memory_request));
    }
    if ((double)needs.volume_request > most.volume) {
        snprintf(volume, sizeof volume, " maxStorage: %.0fGi", gib_of(needs.volume_request));
    }
    op_problem_set(out, OP_PROBLEM_SYNCER_TOO_SMALL,
                   "%" PRIu64
                   " parameters do not fit %s%u shard%s, so nothing runs. Set the chart's syncerSizing to%s%s%s, "
                   "or give the job that much in spec.syncer%s",
                   parameters, may_split ? "even " : "", finest.syncer.shards, finest.syncer.shards == 1 ? "" : "s",
                   memory, memory[0] != 0 && volume[0] != 0 ? " and" : "", volume, split);
}

bool op_autosize_choose(const struct op_autosize *sizing, const struct op_autosize_caps *caps, uint64_t parameters,
                        bool may_split, struct dl_spec *spec, struct op_problem *obstacle)
{
    /* A size that the job sets may save shards. A small one adds none, because it can be raised later. */
    const struct room most = {
        fmax(caps->memory_bytes, op_syncer_memory(spec)),
        fmax(floor(caps->volume_bytes / GIB) * GIB, sizing->omits_volume ? 0 : sizing->written_bytes)};
    const struct dl_shard_limits limits = limits_of(most, parameters, !spec->sync.tuned.fragments);
    if (may_split && dl_sizing_choose_shards(spec, parameters, &limits)) {
        return true;
    }
    const struct dl_sizing needs = dl_sizing_of(spec, parameters, spec->learners.replicas);
    if ((sizing->omits_memory && (double)needs.memory_least > most.memory) ||
        (sizing->omits_volume && (double)needs.volume_live > fmax(most.volume, sizing->written_bytes))) {
        explain_obstacle(spec, parameters, may_split, most, obstacle);
        return false;
    }
    return true;
}
