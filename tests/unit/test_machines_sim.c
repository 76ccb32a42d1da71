/* Lets the machines of a site choose their relay in virtual time, while some cannot reach others (sim/machines.h). */
#include "common/mem.h"
#include "sim/machines.h"
#include "tests/unit/unit.h"

#define SEEDS UNIT_SEEDS(100, 10)
#define MACHINES 6
#define HOUR 3600.0

static struct sim_machines site;

static uint32_t below(uint32_t count)
{
    return (uint32_t)dl_rng_below(&site.rng, count);
}

static int relays_in_use(void)
{
    uint32_t used = 0;
    for (uint32_t k = 0; k < MACHINES; k++) {
        used |= site.at[k].is_up ? 1u << sim_machines_relay(&site, k) : 0;
    }
    return __builtin_popcount(used);
}

static void start_in_order(void)
{
    for (uint32_t k = 0; k < MACHINES; k++) {
        sim_machines_start(&site, k);
        sim_machines_run(&site, 1);
    }
}

/* Machines reach each other if they are on the same network. Returns how many networks there are. */
static int draw_networks(void)
{
    uint32_t members[3] = {0}, network[MACHINES];
    for (uint32_t k = 0; k < MACHINES; k++) {
        network[k] = below(DL_COUNT_OF(members));
        members[network[k]] |= 1u << k;
    }
    for (uint32_t k = 0; k < MACHINES; k++) {
        site.at[k].reaches = members[network[k]];
    }
    return (members[0] != 0) + (members[1] != 0) + (members[2] != 0);
}

static void test_faults_then_each_network_shares_one_relay(void)
{
    for (uint64_t seed = 1; seed <= SEEDS; seed++) {
        sim_machines_init(&site, seed);
        int networks = draw_networks();
        site.loss_share = 0.1 * below(4);
        start_in_order();
        for (uint32_t left = below(8); left > 0; left--) {
            uint32_t kind = below(4), k = below(MACHINES);
            if (kind == 0) {
                sim_machines_restart_syncer(&site);
            } else if (kind == 1) {
                networks = draw_networks();
            } else {
                sim_machines_stop(&site, k, kind == 2);
                sim_machines_run(&site, below(60));
                sim_machines_start(&site, k);
            }
            sim_machines_run(&site, below(30));
        }
        site.loss_share = 0;
        sim_machines_run(&site, 900); /* Offers that failed by chance have been tried again. */
        int fewest = MACHINES;
        for (int i = 0; i < 3; i++) { /* One sample may fall into such a try. */
            sim_machines_run(&site, 60);
            fewest = DL_MIN(fewest, relays_in_use());
        }
        if (fewest != networks) {
            printf("\nseed %llu: %d relays for %d networks\n", (unsigned long long)seed, fewest, networks);
        }
        CU_ASSERT_EQUAL_FATAL(fewest, networks);
    }
}

static void test_one_odd_machine_costs_one_more_relay_wherever_it_is(void)
{
    for (uint32_t i = 0; i < 3 * MACHINES; i++) {
        uint32_t odd = i % MACHINES, way = 1 + i / MACHINES; /* 1: nobody reaches it. 2: it reaches nobody. 3: both. */
        sim_machines_init(&site, 1);
        for (uint32_t k = 0; k < MACHINES; k++) {
            site.at[k].reaches = k == odd ? ((way & 2) != 0 ? 0 : UINT32_MAX) : ~((way & 1) << odd);
        }
        start_in_order();
        sim_machines_run(&site, 30);
        CU_ASSERT_EQUAL(relays_in_use(), (way & (odd == 0 ? 1 : 2)) != 0 ? 2 : 1);
        CU_ASSERT(odd == 0 || sim_machines_relay(&site, odd == 1 ? 2 : 1) == 0); /* It displaces no good relay. */
    }
}

static void test_a_lasting_failure_is_seldom_tried_again(void)
{
    sim_machines_init(&site, 1);
    site.at[MACHINES - 1].reaches = ~1u;
    start_in_order();
    sim_machines_run(&site, 60);
    uint64_t changes = site.changes;
    sim_machines_run(&site, 24 * HOUR);
    CU_ASSERT(site.changes > changes && site.changes <= changes + 20);
    site.at[MACHINES - 1].reaches = UINT32_MAX;
    sim_machines_run(&site, 6 * HOUR);
    CU_ASSERT_EQUAL(relays_in_use(), 1);
}

static void test_a_crashed_relay_is_replaced_before_its_lease_ends(void)
{
    sim_machines_init(&site, 1);
    start_in_order();
    sim_machines_stop(&site, 0, true);
    sim_machines_run(&site, 15);
    CU_ASSERT(relays_in_use() == 1 && sim_machines_relay(&site, 2) == 1);
}

static void test_only_failures_in_quick_succession_are_reported(void)
{
    for (int64_t gap_seconds = 60; gap_seconds <= 3600; gap_seconds *= 60) {
        struct sy_probe probe = {0};
        sy_probe_on_address(&probe, true);
        for (int64_t i = 0; i < 3; i++) {
            CU_ASSERT_FALSE(sy_probe_is_failing(&probe));
            sy_probe_on_result(&probe, probe.due_ns, probe.number, true);
            sy_probe_on_failure(&probe, probe.passed_ns + gap_seconds * 1000000000, probe.choice);
        }
        CU_ASSERT_EQUAL(sy_probe_is_failing(&probe), gap_seconds == 60);
    }
}

UNIT_MAIN("machines_sim",
          {"faults, then each network shares one relay", test_faults_then_each_network_shares_one_relay},
          {"one odd machine", test_one_odd_machine_costs_one_more_relay_wherever_it_is},
          {"a lasting failure", test_a_lasting_failure_is_seldom_tried_again},
          {"a crashed relay", test_a_crashed_relay_is_replaced_before_its_lease_ends},
          {"failures in quick succession", test_only_failures_in_quick_succession_are_reported})
