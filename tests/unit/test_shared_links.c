/* Tests whole jobs of 13 learners in virtual time: how slow links share the rounds, and the traffic between sites.
 * The simulated model has 7.3 M parameters in 4 fragments, and a step takes half a second. */
#include <math.h>

#include "common/mem.h"
#include "sim/world.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define MBIT 125000.0
#define LEARNERS 13
#define LEARNERS_MAX 20
#define FAR 6 /* The last learners. */

struct job {
    struct dl_spec *spec;
    struct sim_world *world;
    struct sy_core_view view;
    struct sy_member_view members[LEARNERS_MAX]; /* By learner id. */
};

static struct job start_with(int learners, const char *sync)
{
    char text[512];
    struct job job = {0};
    struct dl_err err;
    int size = snprintf(text, sizeof text,
                        "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\nspec:\n"
                        "  training: {tokenBudget: 1G, batchSequences: 4, model: {sequenceLength: 32}}\n"
                        "  learners: {replicas: %d, max: %d}\n  sync: {fragments: 4, %s}\n",
                        learners, learners, sync);
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, (size_t)size, "sim", &job.spec, NULL, &err), DL_OK);
    struct sim_config config = {.seed = 1, .spec = job.spec, .step_tokens = 128, .is_prediction = true};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = 0.5;
    config.faults.step_jitter = 0.02;
    config.faults.delay_seconds = 0.02;
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &job.world, &err), DL_OK);
    return job;
}

static struct job start(const char *sync, double far_mbit, bool is_remote)
{
    struct job job = start_with(LEARNERS, sync);
    for (uint32_t n = LEARNERS - FAR; n < LEARNERS; n++) {
        sim_world_set_bandwidth(job.world, n, far_mbit * MBIT, far_mbit * MBIT);
        sim_world_set_remote(job.world, n, is_remote);
    }
    return job;
}

static void run_until(struct job *job, int64_t seconds)
{
    struct dl_err err;
    bool over = false;
    CU_ASSERT_EQUAL_FATAL(sim_world_run(job->world, seconds * SECOND, &over, &err), DL_OK);
    const struct sy_core *core = sim_world_core(job->world, 0);
    sy_core_view(core, sim_world_now(job->world), &job->view);
    struct sy_member_view member;
    for (uint32_t m = 0; sy_core_member(core, m, &member); m++) {
        job->members[member.learner] = member;
    }
}

static void end(struct job *job)
{
    sim_world_free(job->world);
    dl_spec_free(job->spec);
}

static void test_equal_slow_links_get_equal_shares(void)
{
    struct job job = start("warmup: {steps: 0}", 2, false);
    run_until(&job, 300);
    uint64_t least = UINT64_MAX, most = 0;
    for (uint32_t n = LEARNERS - FAR; n < LEARNERS; n++) {
        printf("%llu ", (unsigned long long)job.members[n].pushes_merged);
        least = DL_MIN(least, job.members[n].pushes_merged);
        most = DL_MAX(most, job.members[n].pushes_merged);
    }
    CU_ASSERT(most > 40 && (double)least > 0.8 * (double)most);
    CU_ASSERT_EQUAL(job.view.tuning.interval, 128 / LEARNERS); /* The fast majority does not notice. */
    end(&job);
}

/* A mirror is a float32 copy of the shard. */
static void test_mirrors_do_not_grow_with_the_fleet(void)
{
    for (uint32_t slow = 7; slow <= LEARNERS; slow += 3) {
        struct job job = start("warmup: {steps: 0}", 2, false);
        for (uint32_t n = LEARNERS - slow; n < LEARNERS; n++) {
            sim_world_set_bandwidth(job.world, n, 2 * MBIT, 2 * MBIT);
        }
        run_until(&job, 500); /* Those without a mirror have joined and caught up. */
        const struct job before = job;
        run_until(&job, 700);
        uint32_t mirrors = 0;
        for (uint32_t m = 0; m < LEARNERS; m++) {
            mirrors += sy_core_has_mirror(sim_world_core(job.world, 0), m);
            uint64_t pushes = job.members[m].pushes_merged - before.members[m].pushes_merged;
            printf("%llu+%llu ", (unsigned long long)before.members[m].pushes_merged, (unsigned long long)pushes);
            CU_ASSERT(pushes > 50); /* A full link carries 100, and the stream may fill 60 % of it. */
        }
        printf("with %u mirrors ", mirrors);
        CU_ASSERT(mirrors >= 4 && mirrors <= 8);
        end(&job);
    }
}

static double merged_share(const struct job *job, const struct job *before, uint32_t n)
{
    return (double)(job->members[n].tokens_merged - before->members[n].tokens_merged) /
           (double)(job->members[n].tokens - before->members[n].tokens);
}

static bool has_mirror(const struct job *job, uint32_t n)
{
    const struct sy_core *core = sim_world_core(job->world, 0);
    struct sy_member_view member;
    uint32_t m = 0;
    while (sy_core_member(core, m, &member) && member.learner != n) {
        m++;
    }
    return sy_core_has_mirror(core, m);
}

/* Eight links take the eight mirrors. The ninth is slow from the start, or becomes so later. */
static void test_the_slowest_link_gets_a_mirror(void)
{
    for (int64_t slows_at = 0; slows_at <= 200; slows_at += 200) {
        struct job job = start_with(LEARNERS_MAX, "warmup: {steps: 0}");
        for (uint32_t n = 1; n < 9; n++) {
            sim_world_set_bandwidth(job.world, n, 5 * MBIT, 5 * MBIT);
        }
        run_until(&job, slows_at);
        sim_world_set_bandwidth(job.world, 0, 0.7 * MBIT, 0.7 * MBIT);
        run_until(&job, 500);
        const struct job before = job;
        run_until(&job, 800);
        uint32_t mirrors = 0;
        for (uint32_t n = 0; n < LEARNERS_MAX; n++) {
            mirrors += has_mirror(&job, n);
            CU_ASSERT(merged_share(&job, &before, n) > 0.9);
        }
        CU_ASSERT(has_mirror(&job, 0) && mirrors <= 8 && job.view.tuning.interval <= 12);
        end(&job);
    }
}

/* Nine of 20 links are too slow for the stream even at sync.interval, and one of them finds no mirror. */
static void test_the_interval_does_not_grow_in_vain(void)
{
    struct job job = start_with(LEARNERS_MAX, "warmup: {steps: 0}");
    run_until(&job, 20);
    for (uint32_t n = 0; n < 9; n++) {
        sim_world_set_bandwidth(job.world, n, 0.7 * MBIT, 0.7 * MBIT);
    }
    run_until(&job, 300);
    CU_ASSERT_EQUAL(job.view.tuning.interval, 128 / LEARNERS_MAX);
    end(&job);
}

/* Learner 0 is four times as fast as the others, so rounds come four times as often as their steps suggest. */
static void test_links_are_planned_for_the_fastest_learners_rounds(void)
{
    static const struct {
        double mbit;
        uint32_t least, most; /* The interval. */
    } rows[] = {{0, 20, 24}, {2, 96, 120}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct job job = start("warmup: {steps: 0}", 0, false);
        sim_world_set_speed(job.world, 0, 0.25);
        for (uint32_t n = 0; n < LEARNERS; n++) {
            sim_world_set_bandwidth(job.world, n, rows[i].mbit * MBIT, rows[i].mbit * MBIT);
        }
        run_until(&job, 500);
        const struct job before = job;
        run_until(&job, 800);
        printf("interval %u ", job.view.tuning.interval);
        CU_ASSERT(job.view.tuning.interval >= rows[i].least && job.view.tuning.interval <= rows[i].most);
        for (uint32_t n = 0; n < LEARNERS; n++) {
            CU_ASSERT(merged_share(&job, &before, n) > 0.9 && !job.members[n].link_too_slow);
            CU_ASSERT(job.members[n].pushes_merged - before.members[n].pushes_merged > 4 * 20);
        }
        end(&job);
    }
}

static void test_sites_keep_the_full_interval(void)
{
    static const struct {
        const char *sync;
        double mbit;
    } rows[] = {{"warmup: {steps: 0}", 0}, {"warmup: {steps: 0}, quorum: 13", 5}};
    for (size_t i = 0; i < 2 * DL_COUNT_OF(rows); i++) {
        bool is_remote = i % 2 == 1;
        struct job job = start(rows[i / 2].sync, rows[i / 2].mbit, is_remote);
        run_until(&job, 100);
        CU_ASSERT(is_remote ? job.view.tuning.interval == 24 : job.view.tuning.interval <= 12);
        end(&job);
    }
}

/* Without a budget, the sites' traffic is 27 GB an hour at an interval of 24, and far more in the warm-up. */
static void test_the_traffic_budget_is_kept(void)
{
    static const struct {
        const char *sync;
        double budget, step_share; /* Learner 0 takes that share of the others' time for a step. */
    } rows[] = {{"trafficBudget: 4, warmup: {steps: 0}", 4, 0.5},
                {"trafficBudget: 4, warmup: {steps: 0}", 4, 0.125},
                {"trafficBudget: 4, interval: 10, warmup: {steps: 0}", 4, 0.5},
                {"trafficBudget: 30", 30, 0.5},
                {"trafficBudget: 30", 30, 0.125}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct job job = start(rows[i].sync, 0, true);
        int64_t seconds = (int64_t)(1200 / rows[i].budget);
        sim_world_set_speed(job.world, 0, rows[i].step_share); /* It sets the pace. */
        run_until(&job, 20);
        uint64_t before = sim_world_counts(job.world)->remote_bytes;
        run_until(&job, 20 + seconds);
        double gigabytes = (double)(sim_world_counts(job.world)->remote_bytes - before) / 1e9 * 3600 / (double)seconds;
        printf("%.2f GB an hour at interval %u ", gigabytes, job.view.tuning.interval);
        CU_ASSERT(gigabytes > 0.75 * rows[i].budget && gigabytes < rows[i].budget);
        CU_ASSERT_EQUAL(job.view.tuning.limit, SY_LIMIT_BUDGET);
        end(&job);
    }
}

UNIT_MAIN("shared_links", {"equal slow links get equal shares", test_equal_slow_links_get_equal_shares},
          {"mirrors do not grow with the fleet", test_mirrors_do_not_grow_with_the_fleet},
          {"the slowest link gets a mirror", test_the_slowest_link_gets_a_mirror},
          {"the interval does not grow in vain", test_the_interval_does_not_grow_in_vain},
          {"links are planned for the fastest learner's rounds",
           test_links_are_planned_for_the_fastest_learners_rounds},
          {"sites keep the full interval", test_sites_keep_the_full_interval},
          {"the traffic budget is kept", test_the_traffic_budget_is_kept})
