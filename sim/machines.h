/* sim_machines: the machines that share an invitation choose their relay, in virtual time.
 *
 * The syncer's seats and each machine's probe are the real ones. The simulation adds the status requests, and a network
 * in which some machines cannot reach others. One thread. */
#ifndef DL_SIM_MACHINES_H
#define DL_SIM_MACHINES_H

#include "common/hash/rng.h"
#include "syncer/core/members/id_leases.h"
#include "syncer/site/core/probe.h"

#define SIM_MACHINES_MAX 16

struct sim_machine {
    bool is_up;
    uint32_t reaches; /* Bit k: it can connect to machine k. The caller sets this at any time. */
    uint64_t holder;  /* Also its relay's port, which changes with every start. */
    uint32_t first;
    char named[DL_RELAY_OFFER_BYTES]; /* The relay that it follows. */
    struct sy_probe probe;
    int64_t poll_ns;
};

struct sim_machines {
    struct dl_rng rng;
    int64_t now_ns;
    double loss_share; /* Status requests and probes that fail by chance. */
    uint64_t holders;
    uint64_t changes; /* How often a machine was told of another relay. */
    struct sim_machine at[SIM_MACHINES_MAX];
    struct sy_id_lease seats[DL_GRANT_IDS_MAX];
};

void sim_machines_init(struct sim_machines *site, uint64_t seed); /* All are down, and would reach each other. */
void sim_machines_start(struct sim_machines *site, uint32_t k);
void sim_machines_stop(struct sim_machines *site, uint32_t k, bool is_crash); /* A crash does not return its seat. */
void sim_machines_restart_syncer(struct sim_machines *site);
void sim_machines_run(struct sim_machines *site, double seconds);
/* The machine whose relay connects the learners of machine `k` to the job. */
uint32_t sim_machines_relay(const struct sim_machines *site, uint32_t k);

#endif
