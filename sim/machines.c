/* Does for simulated machines what `diloco join` does for a real one (machines.h). */
#include "sim/machines.h"

#include <stdio.h>
#include <string.h>

#define TICK_NS INT64_C(500000000)
#define POLL_NS INT64_C(4000000000)

static const struct dl_grant grant = {.site = "lab", .first = DL_GRANT_IDS_FIRST, .learners = 2 * SIM_MACHINES_MAX};

static void address_of(const struct sim_machines *site, uint32_t k, char out[DL_RELAY_OFFER_BYTES])
{
    snprintf(out, DL_RELAY_OFFER_BYTES, "10.0.0.%u:%u", k, (unsigned)site->at[k].holder);
}

/* The running machine that machine `k` follows, or SIM_MACHINES_MAX. */
static uint32_t followed_by(const struct sim_machines *site, uint32_t k)
{
    for (uint32_t other = 0; other < SIM_MACHINES_MAX; other++) {
        char address[DL_RELAY_OFFER_BYTES];
        address_of(site, other, address);
        if (site->at[other].is_up && strcmp(address, site->at[k].named) == 0) {
            return other;
        }
    }
    return SIM_MACHINES_MAX;
}

static bool can_connect(const struct sim_machines *site, uint32_t k)
{
    uint32_t other = followed_by(site, k);
    return other < SIM_MACHINES_MAX && (site->at[k].reaches >> other & 1) != 0;
}

static bool is_lost(struct sim_machines *site)
{
    return (double)dl_rng_uniform(&site->rng) < site->loss_share;
}

static void ask_for_status(struct sim_machines *site, uint32_t k)
{
    struct sim_machine *machine = &site->at[k];
    struct sy_id_claim claim = {.holder = machine->holder, .learners = 1, .first = machine->first};
    char own[DL_RELAY_OFFER_BYTES];
    struct dl_err ignored;
    address_of(site, k, own);
    memcpy(claim.relay, own, sizeof own);
    snprintf(claim.failed, sizeof claim.failed, "%s", sy_probe_is_failing(&machine->probe) ? machine->named : "");
    dl_relay_offer_encode(claim.relay);
    dl_relay_offer_encode(claim.failed);
    bool is_seated = sy_id_leases_claim(site->seats, &grant, grant.learners, site->now_ns, &claim, &ignored) == DL_OK;
    machine->first = is_seated ? claim.first : 0;
    const char *named = is_seated ? sy_id_leases_relay(site->seats, &grant, claim.first, site->now_ns) : "";
    if (named[0] != 0 && strcmp(named, machine->named) != 0) {
        snprintf(machine->named, sizeof machine->named, "%s", named);
        sy_probe_on_address(&machine->probe, strcmp(named, own) != 0);
        site->changes++;
    }
}

static void turn(struct sim_machines *site, uint32_t k)
{
    struct sim_machine *machine = &site->at[k];
    struct sy_probe *probe = &machine->probe;
    if (site->now_ns >= machine->poll_ns) {
        machine->poll_ns = site->now_ns + POLL_NS;
        if (!is_lost(site)) {
            ask_for_status(site, k);
        }
    }
    if (probe->choice == SY_PROBE_UNDECIDED && site->now_ns >= probe->due_ns) {
        sy_probe_on_result(probe, site->now_ns, probe->number, can_connect(site, k) && !is_lost(site));
    } else if (probe->choice != SY_PROBE_UNDECIDED && probe->choice != 0 && !can_connect(site, k)) {
        sy_probe_on_failure(probe, site->now_ns, probe->choice);
    }
}

void sim_machines_init(struct sim_machines *site, uint64_t seed)
{
    memset(site, 0, sizeof *site);
    dl_rng_init(&site->rng, seed, dl_rng_stream("machines", 0, 0));
    for (uint32_t k = 0; k < SIM_MACHINES_MAX; k++) {
        site->at[k].reaches = UINT32_MAX;
    }
}

void sim_machines_start(struct sim_machines *site, uint32_t k)
{
    site->at[k] = (struct sim_machine){.is_up = true, .reaches = site->at[k].reaches, .holder = ++site->holders};
}

void sim_machines_stop(struct sim_machines *site, uint32_t k, bool is_crash)
{
    struct sy_id_claim release = {.holder = site->at[k].holder};
    struct dl_err ignored;
    if (site->at[k].is_up && !is_crash) {
        (void)!sy_id_leases_claim(site->seats, &grant, grant.learners, site->now_ns, &release, &ignored);
    }
    site->at[k].is_up = false;
}

void sim_machines_restart_syncer(struct sim_machines *site)
{
    memset(site->seats, 0, sizeof site->seats);
}

void sim_machines_run(struct sim_machines *site, double seconds)
{
    for (int64_t until_ns = site->now_ns + (int64_t)(seconds * 1e9); site->now_ns < until_ns;) {
        site->now_ns += TICK_NS;
        for (uint32_t k = 0; k < SIM_MACHINES_MAX; k++) {
            if (site->at[k].is_up) {
                turn(site, k);
            }
        }
    }
}

uint32_t sim_machines_relay(const struct sim_machines *site, uint32_t k)
{
    uint64_t choice = site->at[k].probe.choice;
    return choice != 0 && choice != SY_PROBE_UNDECIDED && can_connect(site, k) ? followed_by(site, k) : k;
}
