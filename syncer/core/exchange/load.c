/* Estimates the disk's bandwidth from commits, and sheds load while the CPU is saturated (load.h). */
#include "syncer/core/exchange/load.h"

#include <math.h>

#include "common/mem.h"

/* A small write that ends this soon shows the disk's latency, not its bandwidth. */
#define QUICK_NS 50000000
#define SMALL_BYTES (1u << 20)
#define DEMAND_IDLE 0.6
#define DEMAND_SHORT 0.75
#define DEMAND_SATURATED 0.9
#define PERIODS 3 /* An interval has so many. Rounds and checkpoints cause bursts that saturate single ones. */
#define TLS_KEPT 0.95
#define SHED 1.25
#define RECOVER 1.1

void sy_load_write(struct sy_load *load, uint64_t bytes, int64_t ns)
{
    bool is_quick = ns <= 0 || (ns < QUICK_NS && bytes < SMALL_BYTES);
    load->write_rates[load->writes++ % SY_LOAD_WRITES] = is_quick ? INFINITY : (double)bytes * 1e9 / (double)ns;
}

/* The best of the last writes, because any of them may have been delayed by something else. */
double sy_load_disk_rate(const struct sy_load *load)
{
    double best = 0;
    for (uint32_t i = 0; i < SY_LOAD_WRITES; i++) {
        best = fmax(best, load->write_rates[i]);
    }
    return isfinite(best) ? best : 0;
}

/* A connection has only one thread at a time. */
double sy_load_shared_rate(const struct sy_load *load, uint32_t learners)
{
    if (learners == 0 || load->tls_seconds <= 0) {
        return 0;
    }
    return load->tls_bytes / load->tls_seconds * DL_MIN(load->threads, learners) / (2.0 * learners);
}

void sy_load_cpu(struct sy_load *load, struct sy_cpu_use use, uint32_t interval, uint32_t interval_max,
                 double step_seconds)
{
    load->is_cpu_short = use.demand >= DEMAND_SHORT;
    if (use.tls_bytes > 0) {
        load->tls_bytes = TLS_KEPT * load->tls_bytes + use.tls_bytes;
        load->tls_seconds = TLS_KEPT * load->tls_seconds + use.tls_seconds;
    }
    load->threads = use.threads;
    load->demand_sum += use.demand - use.join_demand;
    load->cores_sum += use.cores;
    if (++load->samples < interval * step_seconds / PERIODS) {
        return;
    }
    double demand = load->demand_sum / load->samples;
    load->saturations = demand >= DEMAND_SATURATED && !use.is_starting ? load->saturations + 1 : 0;
    if (load->saturations >= PERIODS) {
        load->cpu_interval = fmin(SHED * fmax(load->cpu_interval, interval), interval_max);
        load->cores = load->cores_sum / load->samples;
        load->has_enough_cores = use.has_enough_cores;
    } else if (demand < DEMAND_IDLE) {
        load->cpu_interval = load->cpu_interval < RECOVER ? 0 : load->cpu_interval / RECOVER;
    }
    load->samples = 0;
    load->demand_sum = load->cores_sum = 0;
}
