/* What is done to the processes of a run on purpose and lasts for a while: they stand still, their connections are
 * slow, they cannot write. All of it ends with its time, with the process, or with the run, whichever is first. If this
 * program is killed, the kernel ends its children, so that none is left standing still. */
#include "cli/supervisor/faults.h"

#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "cli/process/sockets.h"
#include "cli/supervisor/children.h"
#include "cli/supervisor/endpoints.h"
#include "common/clock.h"
#include "common/mem.h"

#define SLOW_NS (50 * DL_NS_PER_MS)             /* A slow learner stands still for so long, and works for so long. */
#define THROTTLE_NS (500 * DL_NS_PER_MS)        /* New connections are slowed within this time. */
#define THROTTLED_BYTES_PER_SECOND (256u << 10) /* As over a line of 2 Mbit/s. */
#define FULL_DISK_BYTES 4096                    /* No file can be written beyond this: a limit of the process. */

/* The process that a fault is about, while it runs. */
static const struct op_child *victim_of(struct op_supervisor *s, const struct op_fault *fault)
{
    const struct op_child *child = op_children_find(s, fault->kind, fault->id);
    return child != NULL && strcmp(child->uid, fault->uid) == 0 ? child : NULL;
}

/* Sends the signal to all that the child has started, too. */
static void signal_groups(const struct op_child *child, int number)
{
    for (uint32_t i = 0; i < child->rank_count; i++) {
        if (child->ranks[i].pid != 0) {
            kill(-child->ranks[i].pid, number);
        }
    }
}

/* --- connections --- */

static void syncer_ports(const struct op_supervisor *s, struct op_ports *out)
{
    *out = (struct op_ports){.count = 0};
    for (uint32_t i = 0; i < s->spec->syncer.shards; i++) {
        const char *colon = strrchr(s->endpoints->addresses[i], ':');
        if (colon != NULL) {
            out->ports[out->count++] = (uint16_t)strtoul(colon + 1, NULL, 10);
        }
    }
}

static enum dl_rc disturb_sockets(const struct op_child *child, const struct op_ports *peers,
                                  const struct op_socket_deed *deed, uint32_t *found, struct op_ports *local,
                                  struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    *found = 0;
    for (uint32_t i = 0; rc == DL_OK && i < child->rank_count; i++) {
        uint32_t more = 0;
        rc = child->ranks[i].pid != 0 ? op_sockets_disturb(child->ranks[i].pid, peers, deed, &more, local, err) : DL_OK;
        *found += more;
    }
    return rc;
}

enum dl_rc op_faults_cut(const struct op_supervisor *s, const struct op_child *child, uint32_t *found,
                         struct dl_err *err)
{
    struct op_ports syncers;
    syncer_ports(s, &syncers);
    return disturb_sockets(child, &syncers, &(struct op_socket_deed){.cuts = true}, found, NULL, err);
}

/* Both directions: what the learner sends, and what syncers send to it. */
static enum dl_rc pace_connections(struct op_supervisor *s, const struct op_child *child, uint64_t bytes_per_second,
                                   struct dl_err *err)
{
    const struct op_socket_deed deed = {.bytes_per_second = bytes_per_second};
    struct op_ports syncers, own = {.count = 0};
    uint32_t found = 0;
    syncer_ports(s, &syncers);
    enum dl_rc rc = disturb_sockets(child, &syncers, &deed, &found, &own, err);
    for (uint32_t i = 0; rc == DL_OK && own.count > 0 && i < s->spec->syncer.shards; i++) {
        const struct op_child *syncer = op_children_find(s, OP_SYNCER, i);
        rc = syncer != NULL ? disturb_sockets(syncer, &own, &deed, &found, NULL, err) : DL_OK;
    }
    return rc;
}

/* --- a full disk --- */

/* Writes beyond the limit fail as on a full disk (common/os/disk.h). The hard limit stays, so that it can be lifted. */
static enum dl_rc limit_files(const struct op_child *child, rlim_t bytes, rlim_t *before, struct dl_err *err)
{
    struct rlimit limit;
    if (prlimit(child->pid, RLIMIT_FSIZE, NULL, &limit) != 0) {
        return dl_err_errno(err, DL_EDENIED, errno, "limit what %s writes", child->name);
    }
    *before = limit.rlim_cur;
    limit.rlim_cur = DL_MIN(bytes, limit.rlim_max);
    return prlimit(child->pid, RLIMIT_FSIZE, &limit, NULL) == 0
               ? DL_OK
               : dl_err_errno(err, DL_EDENIED, errno, "limit what %s writes", child->name);
}

/* --- from the beginning to the end --- */

bool op_faults_has(const struct op_supervisor *s, const struct op_child *child)
{
    for (uint32_t i = 0; i < s->faults->count; i++) {
        if (strcmp(s->faults->items[i].uid, child->uid) == 0) {
            return true;
        }
    }
    return false;
}

/* Does what is due now. */
static enum dl_rc carry_on(struct op_supervisor *s, struct op_fault *fault, const struct op_child *child,
                           struct dl_err *err)
{
    if (fault->type == OP_CHAOS_SLOW) {
        fault->is_still = !fault->is_still;
        signal_groups(child, fault->is_still ? SIGSTOP : SIGCONT);
        fault->due_ns = s->now_ns + SLOW_NS;
    } else if (fault->type == OP_CHAOS_THROTTLE) {
        fault->due_ns = s->now_ns + THROTTLE_NS;
        return pace_connections(s, child, THROTTLED_BYTES_PER_SECOND, err);
    } else if (fault->type == OP_CHAOS_PAUSE) {
        signal_groups(child, SIGSTOP);
        fault->due_ns = fault->until_ns;
    } else {
        fault->due_ns = fault->until_ns;
        return limit_files(child, FULL_DISK_BYTES, &fault->limit_before, err);
    }
    return DL_OK;
}

static void undo(struct op_supervisor *s, const struct op_fault *fault)
{
    const struct op_child *child = victim_of(s, fault);
    struct dl_err err = {.text = ""};
    rlim_t ignored;
    if (child == NULL) {
        return; /* It went with the process. */
    }
    enum dl_rc rc = DL_OK;
    if (fault->type == OP_CHAOS_THROTTLE) {
        rc = pace_connections(s, child, UINT64_MAX, &err);
    } else if (fault->type == OP_CHAOS_FULL_DISK) {
        rc = limit_files(child, fault->limit_before, &ignored, &err);
    } else {
        signal_groups(child, SIGCONT);
    }
    op_events_add(&s->events, s->now_ns, "chaos", child->name, "%s is over%s%s", op_chaos_name(fault->type),
                  rc != DL_OK ? ", but not all is undone: " : "", err.text);
}

enum dl_rc op_faults_begin(struct op_supervisor *s, enum op_chaos_type type, const struct op_child *child,
                           double seconds, struct dl_err *err)
{
    if (s->faults->count == OP_FAULTS_MAX) {
        return dl_err_set(err, DL_EFULL, "%d disturbances at a time are the most", OP_FAULTS_MAX);
    }
    struct op_fault *fault = &s->faults->items[s->faults->count];
    *fault = (struct op_fault){
        .type = type, .kind = child->kind, .id = child->id, .until_ns = s->now_ns + (int64_t)(seconds * 1e9)};
    memcpy(fault->uid, child->uid, sizeof fault->uid);
    enum dl_rc rc = carry_on(s, fault, child, err);
    s->faults->count += rc == DL_OK ? 1 : 0;
    return rc;
}

void op_faults_turn(struct op_supervisor *s, bool ends_all)
{
    struct dl_err err;
    for (uint32_t i = s->faults->count; i-- > 0;) {
        struct op_fault *fault = &s->faults->items[i];
        const struct op_child *child = victim_of(s, fault);
        bool is_over = ends_all || child == NULL || child->state != OP_RUNNING || s->now_ns >= fault->until_ns;
        if (!is_over && s->now_ns >= fault->due_ns) {
            is_over = carry_on(s, fault, child, &err) != DL_OK;
        }
        if (is_over) {
            undo(s, fault);
            *fault = s->faults->items[--s->faults->count];
        }
    }
}

int64_t op_faults_next_ns(const struct op_supervisor *s)
{
    int64_t next_ns = INT64_MAX;
    for (uint32_t i = 0; i < s->faults->count; i++) {
        next_ns = DL_MIN(next_ns, DL_MIN(s->faults->items[i].due_ns, s->faults->items[i].until_ns));
    }
    return next_ns;
}
