/* sy_load: how much the syncer's own disk and CPU can carry, so that neither is mistaken for the learners' links.
 * Pure; it depends on no other module. */
#ifndef DL_SYNCER_CORE_LOAD_H
#define DL_SYNCER_CORE_LOAD_H

#include <stdbool.h>
#include <stdint.h>

#define SY_LOAD_WRITES 8

struct sy_cpu_use { /* Over about a second. */
    /* The share of the time in which the busiest thread had work, whether or not it got a core for it. */
    double demand;
    double cores;          /* What the process got. */
    bool is_starting;      /* It has merged no round yet, so a longer interval would not relieve it. */
    double join_demand;    /* The part of `demand` that was for joiners' downloads, which no interval changes. */
    bool has_enough_cores; /* More would not have helped. */
    double tls_bytes, tls_seconds; /* The bytes moved through TLS, and the thread time that they took. */
    uint32_t threads;              /* How many threads can share that work. */
};

struct sy_load {
    double write_rates[SY_LOAD_WRITES]; /* In bytes per second. */
    uint64_t writes;
    bool is_cpu_short;             /* Transfers wait for the syncer, so their times say nothing about links. */
    uint32_t samples;              /* The number of samples in the current period. */
    double demand_sum, cores_sum;  /* The sums of those samples. */
    uint32_t saturations;          /* The number of saturated periods in a row. */
    double cpu_interval;           /* The shortest interval that the CPU carries; 0: any. */
    double cores;                  /* The cores that it got at the last saturation. */
    bool has_enough_cores;         /* More cores would not have helped then. */
    double tls_bytes, tls_seconds; /* Sums in which older samples fade. */
    uint32_t threads;
};

void sy_load_write(struct sy_load *load, uint64_t bytes, int64_t ns);
double sy_load_disk_rate(const struct sy_load *load); /* In bytes per second; 0: unlimited. */
/* Returns the bytes per second that TLS leaves each transfer while all learners push and download; 0: unknown. */
double sy_load_shared_rate(const struct sy_load *load, uint32_t learners);
/* `interval` is the one in force. After a whole one of saturation, load is shed by lengthening it, up to
 * `interval_max`. */
void sy_load_cpu(struct sy_load *load, struct sy_cpu_use use, uint32_t interval, uint32_t interval_max,
                 double step_seconds);

#endif
