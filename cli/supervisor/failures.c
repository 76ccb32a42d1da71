/* Records when a run's scripts have failed (see failures.h). */
#include "cli/supervisor/failures.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include "common/artifacts.h"
#include "common/clock.h"

#define AHEAD_NS DL_NS_PER_SECOND /* The next turn comes before that. */

/* The syncer creates the folder, so the first calls fail. */
static bool open_record(struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    op_rundir_path(&s->dir, "state/shard-0/" DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_FAILURES_FILE, path);
    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    /* The newline keeps the heartbeat of a supervisor that was killed. */
    if (fd >= 0 && (lseek(fd, 0, SEEK_END) == 0 || write(fd, "\n", 1) == 1) &&
        (flock(fd, LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK)) {
        s->failures_fd = fd;
    } else if (fd >= 0) {
        close(fd);
    }
    return s->failures_fd >= 0;
}

void op_failures_record(struct op_supervisor *s, bool has_failed)
{
    char line[32];
    if (s->options->trainer == NULL || (s->failures_fd < 0 && !open_record(s))) {
        return;
    }
    if (has_failed) {
        dprintf(s->failures_fd, "%lld\n", (long long)dl_wall_ns());
    }
    int size = snprintf(line, sizeof line, "%lld", (long long)dl_wall_ns() + AHEAD_NS);
    (void)!pwrite(s->failures_fd, line, (size_t)size, lseek(s->failures_fd, 0, SEEK_CUR));
}

void op_failures_close(struct op_supervisor *s)
{
    if (s->failures_fd >= 0) {
        (void)!ftruncate(s->failures_fd, lseek(s->failures_fd, 0, SEEK_CUR));
        close(s->failures_fd);
        s->failures_fd = -1;
    }
}
