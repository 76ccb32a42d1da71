/* Tests the adaptive exchange at default settings: whole jobs in virtual time behind limited links, and the meter and
 * the tuner by themselves. The simulated model has 7.3 M parameters, and a step takes half a second. */
#include <math.h>
#include <string.h>

#include "common/mem.h"
#include "common/wire/meter.h"
#include "sim/world.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)
#define MBIT 125000.0
#define LEARNERS 4

struct job {
    struct dl_spec *spec;
    struct sim_world *world;
    double damped_tokens; /* What the test expects damping to cost the last learner. */
    struct sy_core_view view;
    struct sy_member_view members[LEARNERS]; /* By learner id. */
};

static struct dl_spec *parse(const char *sync)
{
    char text[512];
    int size = snprintf(text, sizeof text,
                        "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: sim}\nspec:\n"
                        "  training: {tokenBudget: 409600, batchSequences: 4, model: {sequenceLength: 32}}\n"
                        "  learners: {replicas: 4, max: 4}\n  sync: {%s}\n",
                        sync);
    struct dl_spec *spec = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, (size_t)size, "sim", &spec, NULL, &err), DL_OK);
    return spec;
}

static void limit(struct job *job, uint32_t slow, double up_mbit, double down_mbit)
{
    for (uint32_t n = LEARNERS - slow; n < LEARNERS; n++) {
        sim_world_set_bandwidth(job->world, n, up_mbit * MBIT, down_mbit * MBIT);
    }
}

/* A job of 800 steps per learner. */
static struct job start_seeded(const char *sync, uint64_t seed)
{
    struct job job = {.spec = parse(sync)};
    struct sim_config config = {.seed = seed, .spec = job.spec, .step_tokens = 128, .is_prediction = true};
    sim_faults_none(&config.faults);
    config.faults.step_seconds = 0.5;
    config.faults.step_jitter = 0.02;
    config.faults.delay_seconds = 0.02;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(sim_world_new(&config, &job.world, &err), DL_OK);
    return job;
}

static struct job start(const char *sync)
{
    return start_seeded(sync, 1);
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

static double waited_share(const struct job *job, uint32_t n)
{
    return (double)job->members[n].waited_ns / SECOND / (0.5 * (double)job->members[n].step);
}

/* Runs the job to its end, and returns the merged share of the worst learner. */
static double finish(struct job *job)
{
    run_until(job, 10000);
    CU_ASSERT(job->view.phase == SY_ENDED && job->view.stop_result == DL_STOP_SUCCEEDED);
    CU_ASSERT_EQUAL(job->view.tokens_merged + job->view.tokens_lost, job->view.tokens_trained);
    double worst = 1;
    for (uint32_t n = 0; n < LEARNERS; n++) {
        struct sim_learner_view truth;
        sim_world_learner(job->world, n, &truth);
        double merged = (double)truth.merged_tokens / job->spec->sync.fragments;
        merged -= n == LEARNERS - 1 ? job->damped_tokens : 0;
        CU_ASSERT_DOUBLE_EQUAL(job->members[n].tokens_merged, merged, 0.02 * merged);
        worst = fmin(worst, merged / (double)truth.tokens);
    }
    printf("%.3f ", worst);
    sim_world_free(job->world);
    dl_spec_free(job->spec);
    return worst;
}

static void test_work_is_merged_at_full_pace_on_any_link(void)
{
    static const struct {
        uint32_t slow;
        double up, down;
    } rows[] = {{2, 100, 100}, {2, 20, 20}, {2, 5, 5},   {1, 1, 1},  {4, 20, 20},
                {4, 5, 5},     {4, 1, 1},   {4, 3, 100}, {4, 100, 3}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct job job = start("");
        limit(&job, rows[i].slow, rows[i].up, rows[i].down);
        for (int64_t seconds = 100; job.view.step < 600 && seconds < 2000; seconds += 20) {
            run_until(&job, seconds);
        }
        const struct sy_member_view *fast = &job.members[0], *slow = &job.members[3];
        printf("waited %.3f and %.3f, merged ", waited_share(&job, 0), waited_share(&job, 3));
        CU_ASSERT(waited_share(&job, 0) < 0.06 && waited_share(&job, 3) < 0.06);
        double narrow = fmin(rows[i].up, rows[i].down) * MBIT;
        double measured = fmin(slow->up_bytes_per_second, slow->down_bytes_per_second);
        /* The transfers are too short to fill a link that is far faster than they need. */
        CU_ASSERT(measured > 0.6 * fmin(narrow, 50 * MBIT) && measured < 1.4 * narrow);
        CU_ASSERT_DOUBLE_EQUAL(slow->rtt_seconds, 0.045, 0.015);
        CU_ASSERT(job.view.tokens_lost < job.view.tokens / 200 && !slow->link_too_slow);
        if (rows[i].slow < LEARNERS) { /* The others do not notice. */
            CU_ASSERT(fast->interval == 24 && fast->codec == DL_CODEC_INT4 && fast->down_codec == DL_CODEC_INT4);
        }
        CU_ASSERT(finish(&job) > 0.96);
    }
}

static void test_settings_follow_a_link_that_changes(void)
{
    struct job job = start("warmup: {steps: 0}");
    limit(&job, LEARNERS, 10, 10);
    run_until(&job, 100);
    CU_ASSERT(job.view.tuning.interval <= 24);
    limit(&job, LEARNERS, 1, 1);
    run_until(&job, 160);
    CU_ASSERT(job.view.tuning.interval > 28 && job.view.tuning.interval < 48);
    CU_ASSERT(job.view.tuning.compression == DL_CODEC_INT2 && job.view.tuning.broadcast_compression == DL_CODEC_INT2);
    limit(&job, LEARNERS, 0, 0);
    run_until(&job, 400);
    CU_ASSERT(job.view.tuning.interval == 24 && job.view.tuning.broadcast_compression == DL_CODEC_INT4);
    CU_ASSERT(finish(&job) > 0.98);
}

static void test_work_survives_a_cut_and_a_syncer_restart(void)
{
    struct job job = start("warmup: {steps: 0}");
    limit(&job, 2, 5, 5);
    run_until(&job, 60);
    sim_world_isolate(job.world, 3, 12);
    run_until(&job, 71);
    uint64_t stale = sim_world_counts(job.world)->stale_merged;
    run_until(&job, 300);
    /* The learner pushes on its old bases before it is updated, so that its work is recognized as old. */
    CU_ASSERT(sim_world_counts(job.world)->stale_merged >= stale + 20);
    CU_ASSERT_EQUAL(job.members[3].tokens_lost, 0);
    sim_world_crash(job.world, 0, 5);
    CU_ASSERT(finish(&job) > 0.98);
}

/* Whole versions would take longer than the rounds that it has missed, so it would never catch up. */
static void test_a_learner_catches_up_at_a_short_interval(void)
{
    struct job job = start(""); /* The warm-up keeps the interval short for 150 s. */
    limit(&job, LEARNERS, 20, 20);
    run_until(&job, 60);
    sim_world_isolate(job.world, 3, 6);
    run_until(&job, 90);
    uint64_t pushes = sim_world_counts(job.world)->pushes_merged;
    run_until(&job, 140);
    pushes = sim_world_counts(job.world)->pushes_merged - pushes;
    CU_ASSERT(pushes > LEARNERS * job.spec->sync.fragments * 100 / 8); /* 100 steps, at an interval below 8. */
    CU_ASSERT(finish(&job) > 0.98);
}

/* Four intervals of the work count in full. After 20 intervals, or 240 s, the data are gone and nothing counts. */
static void test_a_long_cut_is_reported_with_what_it_lost(void)
{
    static const uint32_t cuts[] = {120, 200, 280};
    for (size_t i = 0; i < DL_COUNT_OF(cuts); i++) {
        struct job job = start("warmup: {steps: 0}");
        limit(&job, 2, 5, 5);
        run_until(&job, 60);
        sim_world_isolate(job.world, 3, cuts[i]);
        run_until(&job, 100 + cuts[i]);
        struct sim_learner_view truth;
        sim_world_learner(job.world, 3, &truth);
        bool is_discarded = cuts[i] > 240;
        CU_ASSERT_EQUAL(truth.leases_lost, is_discarded);
        double lost = (double)job.members[3].tokens_lost, least = 128 * (2.0 * cuts[i] - (is_discarded ? 0 : 4 * 24));
        CU_ASSERT(lost >= least && lost < least + 128 * 2 * 24);
        CU_ASSERT(strstr(job.view.warning, "learner 3") != NULL && strstr(job.view.warning, "outages") != NULL);
        job.damped_tokens = is_discarded ? 0 : lost;
        CU_ASSERT(finish(&job) < 0.85);
    }
}

/* The final model takes four minutes, which is longer than sync.joinTimeoutSeconds and than any connection lasts. */
static void test_the_final_model_arrives_over_a_link_that_keeps_breaking(void)
{
    struct job job = start("joinTimeoutSeconds: 60");
    run_until(&job, 100);
    limit(&job, 2, 1, 1);
    int64_t seconds = 100;
    while (job.view.tokens < job.spec->training.token_budget && seconds < 1000) {
        run_until(&job, ++seconds);
    }
    int64_t began = seconds;
    while (job.view.phase == SY_FINISHING) {
        if ((seconds - began) % 60 == 59) {
            sim_world_isolate(job.world, 3, 2);
        }
        run_until(&job, ++seconds);
    }
    CU_ASSERT(seconds - began > 230 && seconds - began < 400);
    for (uint32_t n = 0; n < LEARNERS; n++) {
        CU_ASSERT_EQUAL(job.members[n].versions_behind, 0);
        CU_ASSERT_EQUAL(job.members[n].tokens, 128 * job.members[n].step);
    }
    CU_ASSERT(finish(&job) > 0.92);
}

/* A learner loses one step or two in each round, as its steps happen to lie beside the others'. */
static void test_overwritten_steps_count_as_lost(void)
{
    double merged = 0;
    for (uint64_t seed = 1; seed <= 3; seed++) {
        struct job job = start_seeded("apply: overwrite, warmup: {steps: 0}", seed);
        run_until(&job, 300);
        CU_ASSERT(job.members[0].tokens_lost > job.members[0].tokens / 30);
        CU_ASSERT(job.members[0].tokens_lost < job.members[0].tokens / 10);
        merged += finish(&job) / 3;
    }
    CU_ASSERT(merged > 0.8);
}

static void test_a_link_that_is_too_slow_is_told_what_it_needs(void)
{
    struct job job = start("interval: 24, compression: int8, warmup: {steps: 0}");
    limit(&job, LEARNERS, 2, 2);
    run_until(&job, 300);
    CU_ASSERT(job.view.tuning.interval == 24 && job.members[3].codec == DL_CODEC_INT8 && job.members[3].link_too_slow);
    double needed = job.members[3].needed_bytes_per_second / MBIT;
    CU_ASSERT_DOUBLE_EQUAL(needed, 5.5, 0.5);
    limit(&job, LEARNERS, needed, needed);
    run_until(&job, 400);
    CU_ASSERT_FALSE(job.members[3].link_too_slow);
    CU_ASSERT(finish(&job) > 0.97);
}

static void test_tuner_respects_quorum_memory_and_buffers(void)
{
    struct dl_spec *spec = parse("");
    struct sy_workload work = {.fragments = 24, .elements = 1u << 30, .step_seconds = 2, .interval = 24, .quorum = 1};
    struct sy_link links[3] = {[2] = {.down_bytes_per_second = 20 * MBIT, .may_mirror = true}};
    struct sy_link_plan plans[3];
    CU_ASSERT_EQUAL(sy_tune(&spec->sync, &work, links, 3, plans).interval, 24);
    CU_ASSERT(plans[0].stride == 1 && plans[2].stride == 3 && plans[2].up == DL_CODEC_INT2);
    work.quorum = 3; /* 285 MB at 90 % of 5 MB per step. */
    CU_ASSERT_EQUAL(sy_tune(&spec->sync, &work, links, 3, plans).interval, 64);
    work.buffer_elements = work.elements;
    CU_ASSERT_EQUAL(sy_tune(&spec->sync, &work, links, 3, plans).interval, 243);
    links[2].may_mirror = false;
    CU_ASSERT(sy_tune(&spec->sync, &work, links, 3, plans).broadcast_compression == DL_CODEC_INT2 &&
              plans[2].on_stream);
    spec->sync.outer.weight_decay = 0.1; /* Such a job has no update stream. */
    CU_ASSERT_EQUAL(sy_tune(&spec->sync, &work, links, 3, plans).broadcast_compression, DL_CODEC_BF16);
    spec->sync.outer.weight_decay = 0;
    /* Neither scatter between like links nor a slow snapshot makes a learner skip rounds. */
    work.buffer_elements = work.quorum = 0;
    for (int i = 0; i < 3; i++) {
        links[i] = (struct sy_link){
            .down_bytes_per_second = (60 + 20 * i) * MBIT, .exchange_seconds = i == 2 ? 1 : 0, .may_mirror = true};
    }
    CU_ASSERT_EQUAL(sy_tune(&spec->sync, &work, links, 3, plans).interval, 22);
    CU_ASSERT(plans[0].stride == 1 && plans[1].stride == 1 && plans[2].stride == 1);
    dl_spec_free(spec);
}

static void test_only_pretraining_gets_two_bits_on_fast_links(void)
{
    struct dl_spec *spec = parse("");
    const struct sy_link link = {0};
    struct sy_link_plan plan;
    for (int is_tuning = 0; is_tuning < 2; is_tuning++) {
        const struct sy_workload work = {
            .fragments = 4, .elements = 1u << 20, .step_seconds = 1, .interval = 2, .may_be_fine_tuning = is_tuning};
        enum dl_codec codec = is_tuning ? DL_CODEC_INT4 : DL_CODEC_INT2;
        CU_ASSERT_EQUAL(sy_tune(&spec->sync, &work, &link, 1, &plan).stream, codec);
        CU_ASSERT(plan.up == codec && plan.down == codec);
    }
    dl_spec_free(spec);
}

static void test_warmup_overlaps_when_waiting_affords_few_syncs(void)
{
    static const struct {
        const char *sync;
        double sync_seconds;
        bool overlaps;
        uint32_t interval;
    } rows[] = {{"", 0.2, false, 1},
                {"", 0.25, true, 3},
                {"", 2, true, 8},
                {"", 100, true, 24},
                {"warmup: {waitShare: 1}", 100, false, 1},
                {"warmup: {interval: 8}", 0.4, false, 1}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_spec *spec = parse(rows[i].sync);
        const struct sy_workload work = {
            .fragments = 24, .step_seconds = 1, .sync_seconds = rows[i].sync_seconds, .interval = 1};
        struct sy_link_plan plan;
        struct sy_tuning tuning = sy_tune(&spec->sync, &work, &(struct sy_link){0}, 1, &plan);
        CU_ASSERT(tuning.overlaps_warmup == rows[i].overlaps && tuning.interval == rows[i].interval);
        dl_spec_free(spec);
    }
    /* At 1 Gbit/s a sync costs over a fifth of a step. */
    struct job job = start("");
    limit(&job, LEARNERS, 1000, 1000);
    run_until(&job, 100);
    CU_ASSERT_EQUAL(job.view.phase, SY_WARMUP);
    CU_ASSERT(job.view.tuning.overlaps_warmup);
    CU_ASSERT(finish(&job) > 0.998);
}

/* Transfers of 0.1 s, once a second, from a sender whose clock is far off and drifts. Every 30th meets a pause. */
static void test_meter_ignores_clocks_idle_time_and_pauses(void)
{
    struct dl_meter meter = {0};
    for (int64_t i = 1; i < 4000; i++) {
        uint64_t sent_ns = (uint64_t)(999999 * SECOND + i * (SECOND - 20000));
        dl_meter_stamp(&meter, i * SECOND, sent_ns);
        (void)dl_meter_transfer(&meter, i * SECOND + (i % 30 == 0 ? 9 : 1) * SECOND / 10, sent_ns, 100000);
        CU_ASSERT(i < 10 || fabs(meter.bytes_per_second - 1e6) < 3e4);
    }
}

/* One transfer every 15 s, as a shard with few fragments has at a long interval. They take 2 s, and then 0.1 s. */
static void test_meter_recovers_with_rare_transfers(void)
{
    struct dl_meter meter = {0};
    for (int64_t i = 1; i <= 30; i++) {
        int64_t sent_ns = 15 * i * SECOND;
        dl_meter_stamp(&meter, sent_ns, (uint64_t)sent_ns);
        (void)dl_meter_transfer(&meter, sent_ns + (i <= 15 ? 20 : 1) * SECOND / 10, (uint64_t)sent_ns, 100000);
        CU_ASSERT(i != 15 || fabs(meter.bytes_per_second - 5e4) < 1e3);
    }
    CU_ASSERT(meter.bytes_per_second > 3e5 && meter.bytes_per_second < 1e6);
}

UNIT_MAIN("slow_links", {"any link", test_work_is_merged_at_full_pace_on_any_link},
          {"changing link", test_settings_follow_a_link_that_changes},
          {"cut and restart", test_work_survives_a_cut_and_a_syncer_restart},
          {"catching up", test_a_learner_catches_up_at_a_short_interval},
          {"long cut", test_a_long_cut_is_reported_with_what_it_lost},
          {"final model", test_the_final_model_arrives_over_a_link_that_keeps_breaking},
          {"overwritten steps", test_overwritten_steps_count_as_lost},
          {"too slow", test_a_link_that_is_too_slow_is_told_what_it_needs},
          {"tuner", test_tuner_respects_quorum_memory_and_buffers},
          {"only pretraining gets two bits on fast links", test_only_pretraining_gets_two_bits_on_fast_links},
          {"overlapped warm-up", test_warmup_overlaps_when_waiting_affords_few_syncs},
          {"meter after a congestion", test_meter_recovers_with_rare_transfers},
          {"meter", test_meter_ignores_clocks_idle_time_and_pauses})
