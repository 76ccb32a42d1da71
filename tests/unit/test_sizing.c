/* Tests that what the operator gives a job holds its model, from 0.1 to 70 billion parameters, and that its advice
 * works. What a syncer stores is worked out from the syncer's own layout, and not from the model under test. */
#include <math.h>

#include "common/checkpoint_space.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/sizing.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"
#include "operator/reconcile/admission.h"
#include "operator/render/autosize.h"
#include "operator/render/resources.h"
#include "syncer/merge/state.h"
#include "syncer/store/store.h"
#include "tests/unit/objects_rig.h"

#define SYNCER "spec.template.spec.containers.0"
#define VOLUME "spec.volumeClaimTemplates.0.spec.resources.requests.storage"
#define USABLE 0.93 /* The share of a volume that ext4 leaves. */

static const struct op_autosize_caps caps = {.memory_bytes = 0x1p35, .cores = 2, .volume_bytes = 500 * 0x1p30};

struct job { /* A custom trainer. Fields that are 0 or NULL are left out of its manifest. */
    double parameters;
    unsigned shards, fragments, learners, memory_gib, volume_gib;
    const char *sync;
    uint32_t violations;
};

struct given {
    double memory, limit, cores, volume, output;
    double arrays, copy; /* What a shard holds in memory, and one checkpoint at its largest. */
    struct op_problem problem;
};

static struct dl_spec *spec_of(struct job job)
{
    char text[1024], volume[64] = "", memory[160] = "";
    if (job.volume_gib > 0) {
        snprintf(volume, sizeof volume, ", storage: {size: %uGi}", job.volume_gib);
    }
    if (job.memory_gib > 0) {
        snprintf(memory, sizeof memory,
                 ", template: {spec: {containers: [{name: syncer, resources: {limits: {memory: %uGi}}}]}}",
                 job.memory_gib);
    }
    snprintf(text, sizeof text,
             "  sync: {fragments: %u, %s}\n  syncer: {shards: %u%s%s}\n  learners: {replicas: %u, max: %u, pools: "
             "[{name: p, template: {spec: {containers: [{name: learner, image: t, command: [x]}]}}}]}\n",
             job.fragments > 0 ? job.fragments : 24, job.sync != NULL ? job.sync : "", DL_MAX(job.shards, 1u), volume,
             memory, job.learners > 0 ? job.learners : 4, job.learners > 0 ? job.learners : 4);
    return parse(text);
}

static struct given give(struct job job)
{
    struct given out = {0};
    struct dl_spec *spec = spec_of(job);
    struct op_autosize sizing = {.is_enabled = true};
    char output[sizeof spec->syncer.storage_size];
    uint64_t parameters = (uint64_t)job.parameters;
    op_autosize_on_spec(&sizing, spec, job.volume_gib == 0);
    if (op_autosize_is_due(&sizing, parameters)) {
        op_autosize_grow(&sizing, &caps, spec, parameters);
    }
    CU_ASSERT(op_autosize_apply(&sizing, &caps, job.violations, spec));
    op_autosize_output(&sizing, spec, parameters, output);
    op_autosize_problem(&sizing, &caps, spec, parameters, &out.problem);
    cJSON *set = part_of(spec, OP_OWNED_SET, 1);
    out.memory = op_container_request(at(set, SYNCER), "memory");
    out.cores = op_container_request(at(set, SYNCER), "cpu");
    out.limit = op_quantity(dl_json_text(at(set, SYNCER ".resources.limits"), "memory", "0"));
    out.volume = op_quantity(cJSON_GetStringValue(at(set, VOLUME)));
    out.output = op_quantity(output);
    cJSON_Delete(set);

    const struct dl_sync_spec *sync = &spec->sync;
    uint64_t held = (sync->fragments + spec->syncer.shards - 1) / spec->syncer.shards;
    uint64_t elements = held * (parameters / sync->fragments / DL_BLOCK * DL_BLOCK);
    uint64_t whole = 4 * elements + sy_outer_state_bytes(sync, elements) - SY_OUTER_TRAILER_BYTES;
    uint64_t arrays = whole + (dl_sync_streams(sync) ? sy_outer_residual_bytes(sync, elements) : 0);
    CU_ASSERT_EQUAL(dl_sizing_arrays(sync, elements, 0), arrays);
    out.arrays = (double)arrays;
    out.copy = (double)(whole + (dl_sync_streams(sync) ? 4 * elements : 0));
    dl_spec_free(spec);
    return out;
}

static unsigned advised(const struct given *given, const char *before, unsigned otherwise)
{
    const char *found = strstr(given->problem.message, before);
    return found != NULL ? (unsigned)strtoul(found + strlen(before), NULL, 10) : otherwise;
}

static void expect_fit(struct job job)
{
    const struct given given = give(job);
    CU_ASSERT_STRING_EQUAL(op_problem_reason(given.problem.kind), "");
    CU_ASSERT(given.memory > given.arrays);
    CU_ASSERT(USABLE * given.volume >= (SY_STORE_KEEP + DL_CHECKPOINTS_KEPT + DL_CHECKPOINT_FREE_COPIES) * given.copy);
    CU_ASSERT(USABLE * given.output >= 3 * 4 * job.parameters);
}

static void test_every_job_fits_or_gets_advice_that_works(void)
{
    static const double billions[] = {0.1, 0.4, 1, 3, 8, 16, 34, 70};
    static const unsigned shards[] = {1, 2, 5, 8, 14, 24, 35, 64}, learners[] = {4, 64};
    static const char *const syncs[] = {"", "outerOptimizer: {type: sgd}", "outerOptimizer: {type: nesterov}",
                                        "outerOptimizer: {type: lion}", "outerOptimizer: {type: adamw}"};
    size_t problems = 0, count = DL_COUNT_OF(billions) * DL_COUNT_OF(shards) * DL_COUNT_OF(syncs);
    for (size_t i = 0; i < count; i++) {
        struct job job = {.parameters = 1e9 * billions[i % 8], .shards = shards[i / 8 % 8], .sync = syncs[i / 64]};
        job.learners = learners[(i + i / 8) % 2];
        job.fragments = job.shards > 24 ? 384 : 24;
        const struct given given = give(job);
        if (given.problem.kind == OP_PROBLEM_NONE) {
            expect_fit(job);
            continue;
        }
        problems++;
        struct job larger = job, split = job;
        larger.memory_gib = advised(&given, "container syncer ", 0);
        larger.volume_gib = advised(&given, "storage.size to ", 0);
        expect_fit(larger);
        split.shards = advised(&given, "spec.syncer.shards: ", 0);
        split.fragments = advised(&given, "spec.sync.fragments: ", job.fragments);
        if (split.shards > 0) {
            expect_fit(split);
        }
        CU_ASSERT(split.shards > 0 || (job.sync[0] != 0 && job.learners == 64)); /* 64 pushes in float32. */
    }
    CU_ASSERT(problems > count / 4 && problems < count * 3 / 4);
}

static void test_more_shards_need_less_memory(void)
{
    const struct given given = give((struct job){.parameters = 70e9, .shards = 64, .fragments = 384});
    CU_ASSERT(given.memory < 17e9 && given.problem.kind == OP_PROBLEM_NONE);
}

/* A syncer whose limit is its request must not allow itself more, nor less than the request is for. */
static void test_pushes_and_mirrors_stay_within_the_memory(void)
{
    static const char *const syncs[] = {"", "outerOptimizer: {type: nesterov}", "outerOptimizer: {type: adamw}"};
    const uint64_t parameters = UINT64_C(6) << 30, elements = parameters / 6, mirror = 4 * elements;
    for (size_t i = 0; i < DL_COUNT_OF(syncs); i++) {
        struct dl_spec *spec = spec_of((struct job){.shards = 6, .sync = syncs[i]});
        const struct dl_sizing needs = dl_sizing_of(spec, parameters, 4);
        const uint64_t arrays = dl_sizing_arrays(&spec->sync, elements, elements / 4);
        for (uint64_t memory = needs.memory_least; memory < 4 * needs.memory_request; memory += memory / 8) {
            const struct dl_memory_limits limits = dl_sizing_limits(spec, parameters, memory);
            CU_ASSERT(arrays + limits.pushes + limits.mirrors <= memory);
            CU_ASSERT(limits.pushes >= 4 * dl_codec_bytes(DL_CODEC_INT4, elements / 4));
        }
        const struct dl_memory_limits limits = dl_sizing_limits(spec, parameters, needs.memory_request);
        CU_ASSERT_EQUAL(limits.mirrors / mirror, i == 0 ? 0 : 4);
        CU_ASSERT(limits.pushes >= 4 * dl_codec_bytes(i == 0 ? DL_CODEC_INT4 : DL_CODEC_INT8, elements));
        CU_ASSERT(dl_sizing_limits(spec, parameters, arrays / 2).pushes > 0);
        CU_ASSERT_EQUAL(dl_sizing_of(spec, parameters, 0).memory_mirrors, 0); /* A job that is sized keeps its size. */
        spec->syncer.expose.type = DL_EXPOSE_INGRESS;
        CU_ASSERT_EQUAL(dl_sizing_of(spec, parameters, 4).memory_request - needs.memory_request, 128 << 20);
        dl_spec_free(spec);
    }
}

static void test_only_what_is_omitted_is_filled_in(void)
{
    struct given given = give((struct job){.parameters = 1e8});
    CU_ASSERT(given.memory > 1.2e9 && given.memory < 1.5e9 && given.limit == 0);
    CU_ASSERT(given.cores == 0.1 && given.volume == 21 * 0x1p30 && given.output == 20 * 0x1p30);

    uint32_t violations = op_range_violations("must be less than or equal to memory limit of 256Mi, "
                                              "maximum cpu usage per Container is 1, but limit is 2");
    given = give((struct job){.parameters = 8e9, .violations = violations});
    CU_ASSERT(given.limit == caps.memory_bytes && given.volume == caps.volume_bytes && given.cores == 0);

    given = give((struct job){.parameters = 7e9, .memory_gib = 16, .volume_gib = 1024});
    CU_ASSERT(given.memory == 16 * 0x1p30 && given.volume == 0x1p40 && given.output == 0x1p40);
    CU_ASSERT(strstr(given.problem.message, "storage.size") == NULL && strstr(given.problem.message, "memory") != NULL);
    CU_ASSERT_STRING_EQUAL(
        op_problem_reason(give((struct job){.parameters = 5e8, .memory_gib = 16, .volume_gib = 40}).problem.kind), "");
}

static void test_the_built_in_model_is_known_without_sizing(void)
{
    struct op_problem problem;
    struct dl_spec *spec = parse("  sync: {outerOptimizer: {type: nesterov}}\n");
    spec->training.model.width = 2048; /* About 1.2 billion parameters, at 8 bytes each and more. */
    spec->training.model.layers = 24;
    spec->training.model.ffn_width = 5472;
    cJSON *set = part_of(spec, OP_OWNED_SET, 1);
    double request = op_container_request(at(set, SYNCER), "memory");
    CU_ASSERT(request > 14e9 && request < 20e9);
    op_autosize_problem(&(struct op_autosize){0}, &caps, spec, 1200000000, &problem);
    CU_ASSERT(strstr(problem.message, "storage.size") != NULL && strstr(problem.message, "memory") == NULL);
    cJSON_Delete(set);
    dl_spec_free(spec);
}

static void test_the_capacity_page_has_these_figures(void)
{
    static const struct job examples[] = {
        {1e9, .shards = 1}, {8e9, .shards = 4}, {70e9, .shards = 8, .fragments = 384}};
    static const char *const rows[] = {"Memory, at least", "Memory request", "Volume", "Added to that", "Output claim"};
    DL_AUTO_FREE char *page = NULL;
    size_t size = 0;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_file_read("docs/capacity-planning.md", 1 << 20, &page, &size, &err), DL_OK);
    for (size_t row = 0; row < DL_COUNT_OF(rows); row++) {
        char start[64], cells[128] = "|";
        for (size_t i = 0; i < DL_COUNT_OF(examples); i++) {
            struct dl_spec *spec = spec_of(examples[i]);
            const struct dl_sizing needs = dl_sizing_of(spec, (uint64_t)examples[i].parameters, 4);
            const uint64_t bytes[] = {needs.memory_least, needs.memory_request, needs.volume_request,
                                      needs.volume_results, needs.output_request};
            snprintf(cells + strlen(cells), sizeof cells - strlen(cells), " %.0f GB |", (double)bytes[row] / 1e9);
            dl_spec_free(spec);
        }
        snprintf(start, sizeof start, "\n| %s", rows[row]);
        const char *line = strstr(page, start), *found = line != NULL ? strstr(line, cells) : NULL;
        if (found == NULL || found > strchr(line + 1, '\n')) {
            printf("\nthe row \"%s\" should end with %s\n", rows[row], cells);
            CU_FAIL("a row is stale");
        }
    }
}

static void test_the_largest_fleet_is_counted(void)
{
    static const struct {
        const char *learners;
        uint32_t fleet;
    } rows[] = {{"replicas: 4", 4},
                {"replicas: 4, max: 16", 16},
                {"replicas: 4, max: 40", 40},
                {"replicas: 4, max: 1024", 1024},
                {"pools: [{name: a, replicas: 1}, {name: b, replicas: 4, scavenge: {max: 12}}]", 13},
                {"pools: [{name: a, replicas: 1}, {name: b, replicas: 4, fallback: {pool: a, max: 2}}]", 6},
                {"pools: [{name: a, replicas: 1, scavenge: {max: 40}}]", 40},
                {"max: 16, pools: [{name: a, replicas: 1, scavenge: {max: 99}}]", 16}};
    static const double billions[] = {0.1, 1, 3, 8, 30, 70};
    for (size_t i = 0; i < DL_COUNT_OF(rows) * DL_COUNT_OF(billions); i++) {
        char text[200];
        snprintf(text, sizeof text, "  learners: {%s}\n", rows[i % DL_COUNT_OF(rows)].learners);
        struct dl_spec *spec = parse(text);
        uint64_t parameters = (uint64_t)(1e9 * billions[i / DL_COUNT_OF(rows)]);
        struct op_autosize sizing = {.is_enabled = true};
        op_autosize_on_spec(&sizing, spec, true);
        CU_ASSERT(op_autosize_choose(&sizing, &caps, parameters, true, spec, &(struct op_problem){0}));
        CU_ASSERT_EQUAL(dl_sizing_fleet(spec), rows[i % DL_COUNT_OF(rows)].fleet);
        CU_ASSERT(dl_sizing_pool_learners(spec) <= dl_sizing_fleet(spec));
        double load = dl_sizing_traffic(spec, parameters, dl_sizing_step_seconds(parameters)).shard_load;
        CU_ASSERT(load <= DL_SIZING_LOAD_MAX || (dl_sizing_fleet(spec) == 1024 && spec->syncer.shards >= 56));
        CU_ASSERT(spec->sync.fragments <= DL_MAX(6 * spec->syncer.shards, 24u) || spec->syncer.shards == 64);
        static struct dl_spec_warnings advice;
        dl_spec_advise(spec, &advice);
        for (uint32_t k = 0; k < advice.count; k++) { /* None is about what was chosen. */
            CU_ASSERT(strstr(advice.text[k], "is below fragments") == NULL);
            CU_ASSERT(spec->learners.has_max || strcmp(advice.path[k], "spec.learners.max") != 0);
        }
        dl_spec_free(spec);
    }
}

static int zone_preferences(cJSON *object, const char *path)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(at(object, path));
    cJSON_Delete(object);
    return text != NULL && strstr(text, OP_LABEL_ZONE) != NULL;
}

static void test_a_templates_placement_wins_over_the_zone(void)
{
    static const char *const placements[] = {
        "nodeSelector: {gpu: a}",
        "topologySpreadConstraints: []",
        "affinity: {podAntiAffinity: {}}",
        "affinity: {podAffinity: {}}",
        "affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: []}}",
        "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{}, {}]}}}"};
    static const struct dl_zone zones[] = {{false, ""}, {true, ""}, {true, "b"}};
    for (size_t i = 0; i < 3 * DL_COUNT_OF(placements); i++) {
        char text[512];
        snprintf(text, sizeof text,
                 "  syncer: {template: {spec: {%s}}}\n  learners: {pools: [{name: p, replicas: 1, template: {spec: "
                 "{%s}}}]}\n",
                 placements[i / 3], placements[i / 3]);
        struct dl_spec *spec = parse(text);
        uint64_t revision = op_pod_revision(spec, OP_LEARNER, 0);
        spec->zone = zones[i % 3];
        int expected = i == 1 || i == 2;
        CU_ASSERT_EQUAL(zone_preferences(pod_of(spec, OP_LEARNER, 0), "spec.affinity"), expected);
        CU_ASSERT_EQUAL(zone_preferences(part_of(spec, OP_OWNED_SET, 1), "spec.template.spec.affinity"), expected);
        CU_ASSERT_EQUAL(op_pod_revision(spec, OP_LEARNER, 0), revision);
        cJSON *set = part_of(spec, OP_OWNED_SET, 1); /* A constraint turns the scheduler's own over zones off. */
        CU_ASSERT_EQUAL(at(set, "spec.template.spec.topologySpreadConstraints.0") != NULL, expected);
        cJSON_Delete(set);
        dl_spec_free(spec);
    }
}

#define REQUIRED(terms)                                                                                                \
    "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [" terms "]}}}"
#define IN(key, values) "{matchExpressions: [{key: " key ", operator: In, values: [" values "]}]}"

static void test_syncers_go_to_spot_nodes_only_if_selected(void)
{
    static const struct {
        const char *placement;
        int exclusions; /* One for each term. */
    } rows[] = {
        {"", 1},
        {"nodeSelector: {pool: cpu}", 1},
        {"affinity: {nodeAffinity: {}}", 1},
        {"affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: []}}", 1},
        {REQUIRED(IN("zone", "a")), 1},
        {REQUIRED(IN("zone", "a") ", " IN("zone", "b")), 2},
        {REQUIRED(IN("karpenter.sh/capacity-type", "on-demand")), 1},
        {REQUIRED(IN("karpenter.sh/capacity-type", "on-demand, spot")), 0},
        {"nodeSelector: {cloud.google.com/gke-spot: 'true'}", 0},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        char text[512];
        snprintf(text, sizeof text, "  syncer: {template: {spec: {%s}}}\n", rows[i].placement);
        struct dl_spec *spec = parse(text);
        cJSON *set = part_of(spec, OP_OWNED_SET, 1);
        DL_AUTO_FREE char *printed = cJSON_PrintUnformatted(set);
        int found = 0;
        for (const char *rest = printed; (rest = strstr(rest, "gke-spot\",\"operator\":\"NotIn")) != NULL; rest++) {
            found++;
        }
        CU_ASSERT_EQUAL(found, rows[i].exclusions);
        cJSON_Delete(set);
        dl_spec_free(spec);
    }
}

/* A syncer of 1 B parameters and four learners was measured at 0.71 cores, and at 0.89 in the warm-up. */
static void test_a_syncer_requests_the_cores_that_it_uses(void)
{
    CU_ASSERT_DOUBLE_EQUAL(give((struct job){1e9, .learners = 4}).cores, 0.89, 0.02);
    CU_ASSERT(15 * give((struct job){7e9, .shards = 15, .fragments = 72, .learners = 14}).cores < 21);
    CU_ASSERT_EQUAL(give((struct job){8e9, .shards = 4, .learners = 64}).cores, caps.cores);
}

static void test_traffic_is_that_of_the_full_interval(void)
{
    const uint64_t parameters = UINT64_C(24) << 28, bytes = dl_codec_bytes(DL_CODEC_INT4, parameters);
    struct dl_spec *spec = spec_of((struct job){(double)parameters, .shards = 12});
    for (spec->learners.max = 4; spec->learners.max <= 32; spec->learners.max *= 2) {
        const struct dl_traffic traffic = dl_sizing_traffic(spec, parameters, 1);
        double cores = 2 * (double)bytes * 2e-9 / 24;
        CU_ASSERT(traffic.up == bytes && traffic.down == bytes);
        CU_ASSERT_DOUBLE_EQUAL(traffic.shard_load, cores * spec->learners.max / 12, 1e-9);
        CU_ASSERT_DOUBLE_EQUAL(traffic.learner_load, cores * 2 / 12, 1e-9);
    }
    dl_spec_free(spec);
    CU_ASSERT(dl_sizing_learner_threads((1 << 22) - 1, 12, 64) == 1 && dl_sizing_learner_threads(1 << 22, 12, 64) == 8);
    CU_ASSERT(dl_sizing_learner_threads(parameters, 3, 64) == 3 && dl_sizing_learner_threads(parameters, 12, 2) == 2);
}

static void test_volumes_have_room_for_a_saved_model(void)
{
    const struct job job = {8e9, .shards = 6};
    struct dl_spec *spec = spec_of(job);
    CU_ASSERT(give(job).volume >= (double)dl_sizing_of(spec, 8000000000, 4).volume_request + 3 * 2 * job.parameters);
    dl_spec_free(spec);
}

UNIT_MAIN("sizing", {"every job fits or gets advice that works", test_every_job_fits_or_gets_advice_that_works},
          {"more shards need less memory", test_more_shards_need_less_memory},
          {"pushes and mirrors stay within the memory", test_pushes_and_mirrors_stay_within_the_memory},
          {"only what is omitted is filled in", test_only_what_is_omitted_is_filled_in},
          {"the built-in model is known without sizing", test_the_built_in_model_is_known_without_sizing},
          {"volumes have room for a saved model", test_volumes_have_room_for_a_saved_model},
          {"traffic is that of the full interval", test_traffic_is_that_of_the_full_interval},
          {"the largest fleet is counted", test_the_largest_fleet_is_counted},
          {"a template's placement wins over the zone", test_a_templates_placement_wins_over_the_zone},
          {"syncers go to spot nodes only if selected", test_syncers_go_to_spot_nodes_only_if_selected},
          {"a syncer requests the cores that it uses", test_a_syncer_requests_the_cores_that_it_uses},
          {"the capacity page has these figures", test_the_capacity_page_has_these_figures})
