/* Records when a run's scripts have failed (see failures.h). */
#include "cli/supervisor/failures.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include "common/artifacts.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/open_files.h"
#include "common/os/folder.h"

#define AHEAD_NS DL_NS_PER_SECOND /* The next turn comes before that. */
#define SAVE_SECONDS 600          /* How long the list of open files holds if the supervisor misses the script's end. */
#define SIGNALED_FOLDER "state/shard-0/" DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_SIGNALED_FOLDER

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

void op_failures_before_signal(const struct op_supervisor *s, const char *uid, pid_t group)
{
    char results[OP_PATH_MAX], folder[OP_PATH_MAX], path[PATH_MAX];
    op_rundir_path(&s->dir, DL_ARTIFACTS_RESULTS, results);
    op_rundir_path(&s->dir, SIGNALED_FOLDER, folder);
    mkdir(folder, 0755);
    DL_AUTO_FD int list = open(dl_path_join(folder, uid, path), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    if (list < 0) {
        return;
    }
    dl_open_files_list(results, group, list);
    if (lseek(list, 0, SEEK_END) == 0) {
        unlink(path);
    } else {
        const struct timespec until = {.tv_sec = dl_wall_ns() / DL_NS_PER_SECOND + SAVE_SECONDS};
        futimens(list, (const struct timespec[]){until, until});
    }
}

void op_failures_after_end(const struct op_supervisor *s, const char *uid)
{
    char folder[OP_PATH_MAX], path[PATH_MAX];
    op_rundir_path(&s->dir, SIGNALED_FOLDER, folder);
    utimensat(AT_FDCWD, dl_path_join(folder, uid, path), NULL, 0);
}

void op_failures_close(struct op_supervisor *s)
{
    if (s->failures_fd >= 0) {
        (void)!ftruncate(s->failures_fd, lseek(s->failures_fd, 0, SEEK_CUR));
        close(s->failures_fd);
        s->failures_fd = -1;
    }
}
