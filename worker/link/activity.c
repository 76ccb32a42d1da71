/* Sums the counters that proc(5) keeps per thread (see activity.h). */
#include "worker/link/activity.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "worker/link/traffic.h"

#define TEXT_BYTES 8192
#define PROCESSES_MAX 1024
#define UTIME_FIELD 14 /* In stat; stime, cutime and cstime follow. */

struct walk {
    long processes[PROCESSES_MAX]; /* This one, then its descendants as they are found. */
    size_t count;
    pid_t trainer;
    struct wk_activity sum;
};

static int64_t number_after(const char *text, const char *key)
{
    const char *at = strstr(text, key);
    return at != NULL ? strtoll(at + strlen(key), NULL, 10) : 0;
}

/* Adds two consecutive times of stat. `name_end` is the parenthesis that ends field 2. */
static int64_t cpu_ns(const char *name_end, int field)
{
    const char *at = name_end;
    for (int i = 2; i < field && at != NULL; i++) {
        at = strchr(at + 1, ' ');
    }
    char *end = NULL;
    int64_t user = at != NULL ? strtoll(at, &end, 10) : 0, system = at != NULL ? strtoll(end, NULL, 10) : 0;
    return (user + system) * (DL_NS_PER_SECOND / sysconf(_SC_CLK_TCK));
}

/* A file that cannot be read is empty: threads and processes may end at any moment. */
static void add_thread(struct walk *walk, long process, long id, int thread)
{
    char text[TEXT_BYTES];
    bool is_own = process == walk->processes[0];
    const char *name_end = strrchr(dl_file_peek(thread, "stat", text, sizeof text), ')');
    if (name_end == NULL || (is_own && id != process && id != walk->trainer && strstr(text, " (diloco-") != NULL)) {
        return;
    }
    *(is_own ? &walk->sum.cpu_ns : &walk->sum.child_cpu_ns) += cpu_ns(name_end, UTIME_FIELD);
    if (id == process) { /* Children that have ended, such as a compiler's. */
        walk->sum.child_cpu_ns += cpu_ns(name_end, UTIME_FIELD + 2);
    }
    if (is_own && id == walk->trainer) {
        walk->sum.is_known = true;
        walk->sum.is_runnable = strncmp(name_end, ") R", 3) == 0;
        walk->sum.wakeups =
            number_after(dl_file_peek(thread, "status", text, sizeof text), "\nvoluntary_ctxt_switches:");
    }
    dl_file_peek(thread, "io", text, sizeof text);
    walk->sum.io_bytes += number_after(text, "rchar:") + number_after(text, "wchar:");
    char *at = text;
    dl_file_peek(thread, "children", text, sizeof text);
    for (long child; walk->count < PROCESSES_MAX && (child = strtol(at, &at, 10)) > 0;) {
        walk->processes[walk->count++] = child;
    }
}

static void add_process(struct walk *walk, long process)
{
    char path[48];
    snprintf(path, sizeof path, "/proc/%ld/task", process);
    DIR *threads = opendir(path);
    if (threads == NULL) {
        return;
    }
    for (const struct dirent *entry; (entry = readdir(threads)) != NULL;) {
        long id = strtol(entry->d_name, NULL, 10);
        DL_AUTO_FD int thread = id > 0 ? openat(dirfd(threads), entry->d_name, O_PATH | O_CLOEXEC) : -1;
        if (thread >= 0) {
            add_thread(walk, process, id, thread);
        }
    }
    closedir(threads);
}

struct wk_activity wk_activity_read(pid_t trainer, const uint64_t *own_sockets, size_t own_socket_count)
{
    struct walk walk = {.processes = {getpid()}, .count = 1, .trainer = trainer};
    for (size_t i = 0; i < walk.count; i++) {
        add_process(&walk, walk.processes[i]);
    }
    walk.sum.network_bytes = wk_traffic_read(walk.processes, walk.count, own_sockets, own_socket_count);
    return walk.sum;
}
