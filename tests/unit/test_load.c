/* Tests that the tuner tells the syncer's disk and CPU from the learners' links. */
#include <math.h>

#include "common/sizing.h"
#include "common/spec/rule.h"
#include "common/spec/spec.h"
#include "syncer/core/exchange/links.h"
#include "syncer/core/exchange/load.h"
#include "syncer/core/exchange/tuner.h"
#include "syncer/core/rounds/warmup.h"
#include "tests/unit/unit.h"

#define SECOND INT64_C(1000000000)

static const char text[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: a}\n"
                           "spec: {training: {tokenBudget: 1G}}\n";

static void test_the_limit_is_named(void)
{
    static const struct {
        double link, disk, cpu_interval;
        enum sy_limit limit;
        enum dl_codec stream;
        uint32_t interval;
    } rows[] = {{0, 0, 0, SY_LIMIT_NONE, DL_CODEC_INT4, 24},    {0, 125e6, 0, SY_LIMIT_NONE, DL_CODEC_INT4, 24},
                {0, 20e6, 0, SY_LIMIT_DISK, DL_CODEC_INT2, 20}, {0, 5e6, 0, SY_LIMIT_DISK, DL_CODEC_INT2, 77},
                {0, 0, 40, SY_LIMIT_CPU, DL_CODEC_INT4, 40},    {5e6, 125e6, 0, SY_LIMIT_LINK, DL_CODEC_INT2, 96}};
    struct dl_spec *spec = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, sizeof text - 1, "job", &spec, NULL, &err), DL_OK);
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        struct sy_workload work = {.fragments = 24, .elements = 1u << 30, .step_seconds = 1, .interval = 24};
        work.disk_bytes_per_second = rows[i].disk;
        work.cpu_interval = rows[i].cpu_interval;
        const struct sy_link link = {.down_bytes_per_second = rows[i].link};
        struct sy_link_plan plan;
        struct sy_tuning tuning = sy_tune(&spec->sync, &work, &link, 1, &plan);
        CU_ASSERT(tuning.limit == rows[i].limit && tuning.stream == rows[i].stream);
        CU_ASSERT_EQUAL(tuning.interval, rows[i].interval);
        CU_ASSERT_EQUAL(tuning.is_overloaded, rows[i].limit > SY_LIMIT_LINK && rows[i].interval > 24);
        CU_ASSERT(plan.on_stream && plan.is_slow == (rows[i].link > 0));
        work.disk_bytes_per_second = 1.001 * sy_tune_needed_disk(&spec->sync, &work);
        CU_ASSERT_EQUAL(sy_tune(&spec->sync, &work, &link, 1, &plan).is_overloaded, rows[i].limit == SY_LIMIT_CPU);
    }
    dl_spec_free(spec);
}

static void test_a_stretched_warm_up_gets_four_bits(void)
{
    struct dl_spec *spec = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, sizeof text - 1, "job", &spec, NULL, &err), DL_OK);
    const struct sy_workload work = {
        .fragments = 10, .elements = 1u << 20, .step_seconds = 1, .sync_seconds = 1, .interval = 1};
    for (int stalls = 0; stalls < 2; stalls++) {
        const struct sy_link link = {.exchange_seconds = stalls ? 0.0625 : 0};
        struct sy_link_plan plan;
        struct sy_tuning tuning = sy_tune(&spec->sync, &work, &link, 1, &plan);
        enum dl_codec codec = stalls ? DL_CODEC_INT4 : DL_CODEC_INT2;
        CU_ASSERT_EQUAL(tuning.interval, stalls ? 13 : 4);
        CU_ASSERT(tuning.stream == codec && plan.up == codec && plan.down == codec);
    }
    dl_spec_free(spec);
}

static void test_one_delayed_write_is_no_slow_disk(void)
{
    struct sy_load load = {0};
    for (int i = 0; i < SY_LOAD_WRITES; i++) {
        sy_load_write(&load, 1000, SECOND / 100);
    }
    sy_load_write(&load, 1000, SECOND);
    CU_ASSERT_EQUAL(sy_load_disk_rate(&load), 0);
    for (int i = 0; i < SY_LOAD_WRITES; i++) {
        sy_load_write(&load, 1000, SECOND / 2);
    }
    CU_ASSERT_EQUAL(sy_load_disk_rate(&load), 2000);
}

static void test_load_is_shed_and_taken_up_again(void)
{
    struct sy_load load = {0};
    for (int second = 0; second < 60; second++) {
        sy_load_cpu(&load, (struct sy_cpu_use){.demand = 1, .cores = 1, .is_starting = true}, 24, 96, 0.1);
    }
    CU_ASSERT(load.is_cpu_short && load.cpu_interval == 0);
    for (int second = 0; second < 60; second++) {
        sy_load_cpu(&load, (struct sy_cpu_use){.demand = 1, .cores = 0.5}, 24, 96, 0.1);
        CU_ASSERT(load.is_cpu_short && (load.cpu_interval > 24) == (second >= 2));
    }
    CU_ASSERT_EQUAL(load.cpu_interval, 96);
    for (int second = 0; second < 60; second++) {
        sy_load_cpu(&load, (struct sy_cpu_use){.demand = 0.1, .cores = 0.1}, 24, 96, 0.1);
    }
    CU_ASSERT(!load.is_cpu_short && load.cpu_interval == 0);
}

/* Returns the seconds until load is shed, or 0 if it is not within ten intervals of 24 steps. */
static int seconds_until_shed(double step_seconds, int busy_seconds, double join_demand)
{
    struct sy_load load = {0};
    int cycle = (int)(24 * step_seconds);
    for (int second = 0; second < 10 * cycle; second++) {
        bool is_busy = second % cycle < busy_seconds;
        const struct sy_cpu_use use = {.demand = is_busy ? 1 : 0.2, .join_demand = is_busy ? join_demand : 0};
        sy_load_cpu(&load, use, 24, 96, step_seconds);
        CU_ASSERT_EQUAL(load.is_cpu_short, is_busy);
        if (load.cpu_interval > 0) {
            return second + 1;
        }
    }
    return 0;
}

static void test_load_is_judged_over_an_interval_and_without_joins(void)
{
    for (int step_seconds = 1; step_seconds <= 30; step_seconds++) {
        int cycle = 24 * step_seconds;
        CU_ASSERT_EQUAL(seconds_until_shed(step_seconds, cycle, 0), cycle);
        CU_ASSERT_EQUAL(seconds_until_shed(step_seconds, (int)(DL_SIZING_LOAD_MAX * cycle) + 1, 0), 0);
        CU_ASSERT_EQUAL(seconds_until_shed(step_seconds, cycle, 1 - DL_SIZING_LOAD_MAX), 0);
    }
}

/* The learners' transfers take turns on the syncer's threads, so each measures only its part of them. */
static void test_the_tuner_accepts_the_load_that_sizing_recommends(void)
{
    static const struct dl_shard_limits limits = {
        .memory = UINT64_C(32) << 30, .volume = UINT64_C(500) << 30, .step_seconds = 1};
    static struct sy_link links[16];
    static struct sy_link_plan plans[16];
    struct dl_spec *spec = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, sizeof text - 1, "job", &spec, NULL, NULL), DL_OK);
    for (uint32_t learners = 2; learners <= 16; learners *= 2) {
        for (uint64_t parameters = 2000000000; parameters <= 8000000000; parameters *= 2) {
            struct dl_spec sized = *spec;
            sized.learners.replicas = sized.learners.pools[0].replicas = learners;
            CU_ASSERT_FATAL(dl_sizing_choose_shards(&sized, parameters, &limits));
            const struct dl_exchange expected = dl_exchange_at(&sized, 24);
            const struct sy_load load = {.tls_bytes = 1e9, .tls_seconds = 2, .threads = 1};
            struct sy_workload work = {.fragments = 2,
                                       .elements = parameters / sized.syncer.shards / DL_BLOCK * DL_BLOCK,
                                       .step_seconds = 1,
                                       .interval = expected.interval,
                                       .may_be_fine_tuning = true,
                                       .shared_bytes_per_second = sy_load_shared_rate(&load, learners)};
            for (uint32_t i = 0; i < learners; i++) { /* Half of the time, the other direction is idle. */
                links[i] =
                    (struct sy_link){.down_bytes_per_second = 1.5 * work.shared_bytes_per_second, .may_mirror = true};
            }
            struct sy_tuning tuning = sy_tune(&sized.sync, &work, links, learners, plans);
            CU_ASSERT(tuning.interval == expected.interval && plans[0].on_stream && !tuning.is_overloaded);
            CU_ASSERT(plans[0].up == expected.up && plans[0].down == expected.down);
            for (int percent = 1; percent <= 12; percent++) { /* No job measures exactly what sizing assumes. */
                struct sy_workload measured[] = {work, work};
                measured[0].shared_bytes_per_second /= 1 + percent / 100.0;
                measured[1].step_seconds /= 1 + percent / 100.0;
                for (size_t i = 0; i < 2; i++) {
                    tuning = sy_tune(&sized.sync, &measured[i], links, learners, plans);
                    CU_ASSERT(tuning.interval == expected.interval && plans[0].on_stream && !tuning.is_overloaded);
                    CU_ASSERT(plans[0].up == expected.up && plans[0].down == expected.down);
                }
            }
            work.shared_bytes_per_second *= 4; /* Now the links are to blame. */
            (void)sy_tune(&sized.sync, &work, links, learners, plans);
            bool is_light = dl_sizing_traffic(&sized, parameters, 1).shard_load < 0.5;
            CU_ASSERT(is_light || plans[0].up == DL_CODEC_INT2);
        }
    }
    dl_spec_free(spec);
}

/* A shard of an 8 B model with two threads. Its links measure only their part of those, times `link_share`. */
static struct sy_tuning tune_fleet(uint32_t learners, double shards, double step, double link_share,
                                   struct sy_workload *work)
{
    static struct sy_link links[64];
    static struct sy_link_plan plans[64];
    struct dl_spec *spec = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, sizeof text - 1, "job", &spec, NULL, NULL), DL_OK);
    double rate = sy_load_shared_rate(&(struct sy_load){.tls_bytes = 1e9, .tls_seconds = 2, .threads = 2}, learners);
    *work = (struct sy_workload){.fragments = 8,
                                 .elements = (uint64_t)(8e9 / shards) / DL_BLOCK * DL_BLOCK,
                                 .step_seconds = step,
                                 .interval = 24,
                                 .shared_bytes_per_second = rate};
    for (uint32_t i = 0; i < learners; i++) {
        links[i] = (struct sy_link){.down_bytes_per_second = 1.2 * link_share * rate};
    }
    struct sy_tuning tuning = sy_tune(&spec->sync, work, links, learners, plans);
    CU_ASSERT(!plans[0].is_too_slow || link_share < 1);
    dl_spec_free(spec);
    return tuning;
}

static void test_busy_syncers_are_named_and_each_remedy_helps(void)
{
    struct sy_workload work;
    for (uint32_t learners = 16; learners <= 64; learners *= 2) {
        for (int shards = 1; shards <= 6; shards++) {
            CU_ASSERT_EQUAL(tune_fleet(learners, shards, 1, 0.1, &work).limit, SY_LIMIT_LINK);
            const struct sy_tuning busy = tune_fleet(learners, shards, 1, 1, &work);
            CU_ASSERT(busy.limit == SY_LIMIT_CPU && busy.is_overloaded);
            double excess = sy_tune_cpu_interval(&work) / 24; /* The warning rounds it as follows. */
            const struct sy_tuning helped[] = {tune_fleet(learners, shards * ceil(excess), 1, 1, &work),
                                               tune_fleet(learners, shards, ceil(10 * excess) / 10, 1, &work),
                                               tune_fleet((uint32_t)(learners / excess), shards, 1, 1, &work)};
            for (size_t i = 0; i < 3; i++) {
                CU_ASSERT(!helped[i].is_overloaded && helped[i].interval == 24 && helped[i].stream == DL_CODEC_INT4);
            }
        }
    }
}

static void test_a_short_interval_is_taken_only_where_it_is_free(void)
{
    static const struct {
        double shards; /* They hold 8 B parameters, so more stand for a smaller model. */
        bool is_billed;
        uint32_t interval;
    } rows[] = {{1e5, false, 8}, {1e5, true, 24}, {80, false, 8}, {32, false, 17}, {16, false, 24}, {1, false, 24}};
    static const struct sy_roster roster = {.connected = 16};
    struct dl_spec *spec = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, sizeof text - 1, "job", &spec, NULL, NULL), DL_OK);
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        struct sy_shard shard = {.spec = spec};
        struct sy_links links = {.roster = &roster, .is_billed = rows[i].is_billed};
        (void)tune_fleet(16, rows[i].shards, 1, 1, &links.work);
        const struct sy_warmup warmup = {.shard = &shard, .roster = &roster, .links = &links, .is_over = true};
        CU_ASSERT_EQUAL(sy_warm_target(&warmup), rows[i].interval);
    }
    dl_spec_free(spec);
}

static void test_a_dip_in_bandwidth_makes_no_mirror(void)
{
    static const struct {
        double rate;
        bool was_on_stream, on_stream;
    } rows[] = {{100e6, false, true}, {70e6, false, false}, {70e6, true, true}, {50e6, true, false}};
    struct dl_spec *spec = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse(text, sizeof text - 1, "job", &spec, NULL, &err), DL_OK);
    const struct sy_workload work = {.fragments = 24, .elements = 1u << 30, .step_seconds = 1, .interval = 24};
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        const struct sy_link link = {
            .down_bytes_per_second = rows[i].rate, .is_streaming = rows[i].was_on_stream, .may_mirror = true};
        struct sy_link_plan plan;
        (void)sy_tune(&spec->sync, &work, &link, 1, &plan);
        CU_ASSERT_EQUAL(plan.on_stream, rows[i].on_stream);
    }
    dl_spec_free(spec);
}

static double rate_after(struct sy_links *links, int seconds, double demand, uint64_t reported)
{
    for (int second = 0; second < seconds; second++) {
        sy_load_cpu(&links->load, (struct sy_cpu_use){.demand = demand, .cores = 1}, 4, 96, 0.1);
        sy_links_heartbeat(links, 0, &(struct dl_wire_heartbeat){.down_bytes_per_second = reported});
    }
    return links->members[0].measured.down_bytes_per_second;
}

static void test_links_do_not_slow_down_while_load_is_shed(void)
{
    static struct sy_shard shard;
    static struct sy_member_link member;
    static struct sy_links links = {.shard = &shard, .members = &member};
    CU_ASSERT_EQUAL(rate_after(&links, 1, 0.1, 1000), 1000);
    CU_ASSERT_EQUAL(rate_after(&links, 3, 1, 100), 1000);
    CU_ASSERT_EQUAL(rate_after(&links, 3, 0.5, 100), 1000);
    CU_ASSERT_EQUAL(rate_after(&links, 1, 0.5, 2000), 2000);
    CU_ASSERT_EQUAL(rate_after(&links, 20, 0.1, 100), 100);
}

UNIT_MAIN("load",
          {"a short interval is taken only where it is free", test_a_short_interval_is_taken_only_where_it_is_free},
          {"busy syncers are named, and each remedy helps", test_busy_syncers_are_named_and_each_remedy_helps},
          {"a dip in bandwidth makes no mirror", test_a_dip_in_bandwidth_makes_no_mirror},
          {"links do not slow down while load is shed", test_links_do_not_slow_down_while_load_is_shed},
          {"load is judged over an interval and without joins", test_load_is_judged_over_an_interval_and_without_joins},
          {"the tuner accepts the load that sizing recommends", test_the_tuner_accepts_the_load_that_sizing_recommends},
          {"the limit is named", test_the_limit_is_named},
          {"a stretched warm-up gets four bits", test_a_stretched_warm_up_gets_four_bits},
          {"one delayed write is no slow disk", test_one_delayed_write_is_no_slow_disk},
          {"load is shed and taken up again", test_load_is_shed_and_taken_up_again})
