/* Samples the demand of the network thread and of the merge thread (cpu.h). */
#include "syncer/server/cpu.h"

#include <fcntl.h>
#include <math.h>
#include <stdlib.h>
#include <time.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "syncer/server/socket.h"

#define QUEUED_SHARE_MAX 0.1 /* A thread that waits longer for a core lacks one. */

/* How long this thread has waited for a core, which includes throttling by a CPU limit. 0: unknown. */
static int64_t queued_ns(void)
{
    char text[96] = "", *second = text;
    (void)strtoll(dl_file_peek(AT_FDCWD, "/proc/thread-self/schedstat", text, sizeof text), &second, 10);
    return strtoll(second, NULL, 10);
}

static struct sy_cpu_use use_between(const struct sy_cpu_sample *last, const struct sy_cpu_sample *now,
                                     const struct sy_bulk *bulk)
{
    double elapsed_ns = (double)(now->at_ns - last->at_ns);
    double network = (double)(now->network_ns - last->network_ns) / elapsed_ns,
           merge = (double)last->merge_ns / elapsed_ns;
    double joins = (double)(now->join_bytes - last->join_bytes) / fmax((double)(now->bytes - last->bytes), 1);
    double queued = (double)(now->queued_ns - last->queued_ns) / elapsed_ns;
    bool has_all_threads = bulk->threads == SY_BULK_THREADS_MAX;
    return (struct sy_cpu_use){.demand = fmax(network, merge),
                               .cores = (double)(now->process_ns - last->process_ns) / elapsed_ns,
                               .is_starting = !now->has_merged,
                               .join_demand = fmax(network, merge) - fmax(network * (1 - joins), merge),
                               .has_enough_cores = network > merge && has_all_threads && queued < QUEUED_SHARE_MAX,
                               .tls_bytes = (double)(now->tls_bytes - last->tls_bytes),
                               .tls_seconds = 1e-9 * (double)(now->tls_ns - last->tls_ns),
                               .threads = bulk->threads};
}

void sy_cpu_tick(struct sy_server *server)
{
    struct sy_cpu_sample *last = server->cpu;
    if (server->now_ns - last->at_ns < DL_NS_PER_SECOND) {
        return;
    }
    const struct sy_bulk *bulk = sy_sockets_bulk(server->sockets);
    struct sy_cpu_sample now = {.at_ns = server->now_ns,
                                .process_ns = dl_clock_ns(CLOCK_PROCESS_CPUTIME_ID),
                                .queued_ns = queued_ns(),
                                .bytes = server->counters.bytes_in + server->counters.bytes_out,
                                .join_bytes = server->counters.join_bytes,
                                .tls_bytes = bulk->bytes,
                                .tls_ns = bulk->task_ns,
                                .has_merged = last->has_merged};
    now.network_ns = dl_clock_ns(CLOCK_THREAD_CPUTIME_ID) + now.queued_ns + bulk->waited_ns;
    if (last->at_ns != 0) {
        sy_core_on_cpu(server->core, use_between(last, &now, bulk));
    }
    *last = now;
}

void sy_cpu_on_merge(struct sy_server *server, int64_t merge_ns)
{
    server->cpu->merge_ns += merge_ns;
    server->cpu->has_merged = true;
}
