/* A rarely used expert keeps what one learner trained, although weight decay alone moved it in the others. */
#include "tests/unit/merge_world.h"

enum { EXPERT = 1, PUSHES = 4 };

static const char *name = "mlp.experts.3.weight";

/* Learner 0 moves the expert's first element by 1, and the others move its second element by `decay`. */
static void expect(bool is_tuned, enum dl_trust trust, float decay, double first, double second)
{
    struct world world;
    world_init(&world);
    uint64_t at = world.layout->slices[EXPERT].fragment_offset;
    struct dl_tensor *tensor = &world.layout->tensors[world.layout->slices[EXPERT].tensor];
    tensor->role = DL_TENSOR_WEIGHT;
    snprintf(tensor->name, sizeof tensor->name, "%s", name);
    world.sync.merge.method = DL_MERGE_RDA;
    world.sync.outer.type = DL_OUTER_SGD;
    world.sync.outer.learning_rate = 1;
    world.sync.rule = is_tuned ? DL_RULE_IDLE_EXPERTS : DL_RULE_PLAIN;
    world.sync.trust = trust;
    world.job.push_count = PUSHES;
    memset(world.theta, 0, world.padded * sizeof(float));
    for (uint32_t m = 0; m < PUSHES; m++) {
        memset(world.scratch, 0, world.padded * sizeof(float));
        world.scratch[m == 0 ? at : at + 1] = m == 0 ? -1 : -decay;
        set_push(&world, m, DL_CODEC_NONE, 1, world.scratch);
    }
    run(&world);
    CU_ASSERT_DOUBLE_EQUAL(world.theta_out[at], first, 1e-6);
    CU_ASSERT_DOUBLE_EQUAL(world.theta_out[at + 1], second, 1e-6);
    world_release(&world);
}

static void expect_rda(bool is_tuned, enum dl_trust trust, float decay, double mean_norm)
{
    expect(is_tuned, trust, decay, mean_norm / sqrt(10), 3 * mean_norm / sqrt(10));
}

static void test_idle_pushes_are_averaged(void)
{
    expect(true, DL_TRUST_KNOWN, 0.01f, 0.25, 0.0075);
    expect(true, DL_TRUST_KNOWN, 0, 0.25, 0);
}

static void test_similar_norms_use_rda(void)
{
    expect_rda(true, DL_TRUST_KNOWN, 0.2f, 1.6 / 4);
}

static void test_untrusted_outlier(void)
{
    expect_rda(true, DL_TRUST_OPEN, 0.01f, 0.01);
}

static void test_older_jobs(void)
{
    expect_rda(false, DL_TRUST_KNOWN, 0.01f, 1.03 / 4);
}

static void test_dense_tensors(void)
{
    const char *before = name;
    name = "mlp.weight";
    expect_rda(true, DL_TRUST_KNOWN, 0.01f, 1.03 / 4);
    name = before;
}

UNIT_MAIN("merge_experts", {"idle pushes are averaged", test_idle_pushes_are_averaged},
          {"similar norms use RDA", test_similar_norms_use_rda},
          {"an untrusted outlier cannot make the others idle", test_untrusted_outlier},
          {"dense tensors use RDA", test_dense_tensors}, {"older jobs keep their arithmetic", test_older_jobs})
