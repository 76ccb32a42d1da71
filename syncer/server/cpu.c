/* Samples the demand of the network thread and of the merge thread (cpu.h). */
#include "syncer/server/cpu.h"

#include <fcntl.h>
#include <math.h>
#include <stdlib.h>
#include <time.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"

static int64_t cpu_ns(clockid_t clock)
{
    struct timespec time = {0};
    clock_gettime(clock, &time);
    return time.tv_sec * DL_NS_PER_SECOND + time.tv_nsec;
}

/* How long this thread has waited for a core, which includes throttling by a CPU limit. 0: unknown. */
static int64_t queued_ns(void)
{
    char text[96] = "", *second = text;
    (void)strtoll(dl_file_peek(AT_FDCWD, "/proc/thread-self/schedstat", text, sizeof text), &second, 10);
    return strtoll(second, NULL, 10);
}

void sy_cpu_tick(struct sy_server *server)
{
    struct sy_cpu_sample *last = server->cpu;
    double elapsed_ns = (double)(server->now_ns - last->at_ns);
    if (elapsed_ns < 1e9) {
        return;
    }
    const struct sy_cpu_sample now = {.at_ns = server->now_ns,
                                      .network_ns = cpu_ns(CLOCK_THREAD_CPUTIME_ID) + queued_ns(),
                                      .process_ns = cpu_ns(CLOCK_PROCESS_CPUTIME_ID),
                                      .has_merged = last->has_merged};
    if (last->at_ns != 0) {
        double busy_ns = fmax((double)(now.network_ns - last->network_ns), (double)last->merge_ns);
        sy_core_on_cpu(server->core,
                       (struct sy_cpu_use){.demand = busy_ns / elapsed_ns,
                                           .cores = (double)(now.process_ns - last->process_ns) / elapsed_ns,
                                           .is_starting = !now.has_merged});
    }
    *last = now;
}

void sy_cpu_on_merge(struct sy_server *server, int64_t merge_ns)
{
    server->cpu->merge_ns += merge_ns;
    server->cpu->has_merged = true;
}
