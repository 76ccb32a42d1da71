/* Copies the container's output to a file of limited size, and runs uploader.py beside the command (see recorder.h).
 *
 * The agent has no TLS, so the upload uses the image's Python. It brings its modules along, because the image may
 * have an older package, and a failed installation needs its log too. */
#include "worker/agent/recorder.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "common/agent.h"
#include "common/env.h"
#include "common/open_files.h"

#define LOG_BYTES_MAX (1 << 20) /* Then its older half is dropped. */
#define PIPE_BYTES 65536
#define UPLOAD_SECONDS_MAX 900 /* The uploader gives up much sooner unless it advances. */
#define EXIT_SIGNAL 128

static const char client_source[] = {
#embed "worker/python/diloco/_core/artifacts.py" suffix(, 0)
};
static const char plan_source[] = {
#embed "worker/python/diloco/_core/results_plan.py" suffix(, 0)
};
static const char folder_source[] = {
#embed "worker/python/diloco/_core/results_folder.py" suffix(, 0)
};
static const char working_folder_source[] = {
#embed "worker/python/diloco/_core/working_folder.py" suffix(, 0)
};
static const char archives_source[] = {
#embed "worker/python/diloco/_core/archives.py" suffix(, 0)
};
static const char warm_start_source[] = {
#embed "worker/python/diloco/_core/warm_start.py" suffix(, 0)
};
static const char uploader_source[] = {
#embed "worker/python/diloco/_core/uploader.py" suffix(, 0)
};

enum { SIGNALS, OUTPUT, ERRORS, WATCHED }; /* Each stream's index is also its descriptor. */

struct recorder {
    char folder[PATH_MAX / 2], log_name[96];
    int files, log, exit_pipe;
    pid_t child, uploader; /* 0: it has ended. */
    int code;
    struct pollfd watched[WATCHED];
};

static bool write_all(int fd, const char *bytes, size_t size)
{
    for (ssize_t written = 0; size > 0; bytes += written, size -= (size_t)written) {
        written = write(fd, bytes, size);
        if (written < 0) {
            return false;
        }
    }
    return true;
}

static bool write_file(int folder, const char *name, const char *text)
{
    int fd = openat(folder, name, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    bool is_written = fd >= 0 && write_all(fd, text, strlen(text));
    return fd >= 0 && close(fd) == 0 && is_written;
}

/* As in a run folder, followed by the time: logs/learner-3.rank-1.20260131T120000.000Z.log */
static void name_log(char *out, size_t size)
{
    const char *learner = getenv(DL_ENV_LEARNER), *node = getenv("PET_NODE_RANK");
    char process[32] = "evaluator", rank[24] = "", when[20];
    struct timespec now;
    struct tm parts;
    clock_gettime(CLOCK_REALTIME, &now);
    strftime(when, sizeof when, "%Y%m%dT%H%M%S", gmtime_r(&now.tv_sec, &parts));
    if (learner != NULL) {
        snprintf(process, sizeof process, "learner-%u", (unsigned)strtoul(learner, NULL, 10));
    }
    if (node != NULL && strtoul(node, NULL, 10) > 0) {
        snprintf(rank, sizeof rank, ".rank-%u", (unsigned)strtoul(node, NULL, 10));
    }
    snprintf(out, size, "logs/%s%s.%s.%03uZ.log", process, rank, when, (unsigned)(now.tv_nsec / 1000000) % 1000);
}

/* The folder outlives a restart of the container. TMPDIR may be shared between pods. */
static bool prepare_folder(struct recorder *recorder)
{
    static const char *const subfolders[] = {"logs", "results", "signs", "diloco_agent"};
    static const char *const signs[] = {"ready",      "signs/partial", "signs/wanted",
                                        "signs/main", "signs/current", "signs/signaled"};
    const char *parent = getenv("TMPDIR"), *uid = getenv(DL_ENV_UID);
    bool is_usable = parent != NULL && parent[0] == '/' && access(parent, W_OK) == 0;
    snprintf(recorder->folder, sizeof recorder->folder, "%s/diloco-%s", is_usable ? parent : "/tmp",
             uid != NULL ? uid : "pod");
    mkdir(recorder->folder, 0755);
    int files = recorder->files = open(recorder->folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (files < 0) {
        return false;
    }
    for (size_t i = 0; i < sizeof subfolders / sizeof subfolders[0]; i++) {
        mkdirat(files, subfolders[i], 0777);
    }
    for (size_t i = 0; i < sizeof signs / sizeof signs[0]; i++) {
        unlinkat(files, signs[i], 0);
    }
    name_log(recorder->log_name, sizeof recorder->log_name);
    recorder->log = openat(files, recorder->log_name, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    return recorder->log >= 0 && write_file(files, "diloco_agent/artifacts.py", client_source) &&
           write_file(files, "diloco_agent/results_plan.py", plan_source) &&
           write_file(files, "diloco_agent/working_folder.py", working_folder_source) &&
           write_file(files, "diloco_agent/results_folder.py", folder_source) &&
           write_file(files, "diloco_agent/archives.py", archives_source) &&
           write_file(files, "diloco_agent/warm_start.py", warm_start_source) &&
           write_file(files, "diloco_agent/uploader.py", uploader_source);
}

/* The signals stay blocked in it, so it outlasts a notice. Returns false if there is no Python. */
static bool start_uploader(struct recorder *recorder, const char *program, int input, int errors)
{
    char beside[PATH_MAX], in_path[] = "python3", options[] = "-ISBc";
    char code[] = "import sys; sys.path.append(sys.argv[1]); from diloco_agent.uploader import main; main()";
    const char *slash = strrchr(program, '/');
    snprintf(beside, sizeof beside, "%.*spython3", slash != NULL ? (int)(slash + 1 - program) : 0, program);
    char *const interpreters[] = {in_path, beside};
    posix_spawn_file_actions_t actions;
    posix_spawn_file_actions_init(&actions);
    posix_spawn_file_actions_adddup2(&actions, input, STDIN_FILENO);
    posix_spawn_file_actions_adddup2(&actions, errors, STDERR_FILENO);
    int error = ENOENT;
    for (size_t i = 0; error != 0 && i < sizeof interpreters / sizeof interpreters[0]; i++) {
        char *const words[] = {
            interpreters[i], options, code, recorder->folder, recorder->log_name + strlen("logs/"), NULL};
        error = posix_spawnp(&recorder->uploader, words[0], &actions, NULL, words, environ);
    }
    posix_spawn_file_actions_destroy(&actions);
    return error == 0;
}

static void shorten_log(struct recorder *recorder)
{
    off_t from = lseek(recorder->log, 0, SEEK_CUR) - LOG_BYTES_MAX / 2;
    int shorter = openat(recorder->files, "shorter", O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    bool is_moved = shorter >= 0 && sendfile(shorter, recorder->log, &from, LOG_BYTES_MAX) > 0 &&
                    renameat(recorder->files, "shorter", recorder->files, recorder->log_name) == 0;
    close(is_moved ? recorder->log : shorter);
    recorder->log = is_moved ? shorter : recorder->log;
}

static void pass_output(struct recorder *recorder, int timeout_ms)
{
    char bytes[PIPE_BYTES];
    if (poll(recorder->watched, WATCHED, timeout_ms) <= 0) {
        return;
    }
    for (int stream = OUTPUT; stream <= ERRORS; stream++) {
        const struct pollfd *from = &recorder->watched[stream];
        ssize_t size = (from->revents & POLLIN) != 0 ? read(from->fd, bytes, sizeof bytes) : 0;
        if (size > 0) {
            write_all(stream, bytes, (size_t)size);
            if (write_all(recorder->log, bytes, (size_t)size) && lseek(recorder->log, 0, SEEK_CUR) > LOG_BYTES_MAX) {
                shorten_log(recorder);
            }
        }
    }
}

static void give_up(const struct recorder *recorder, const char *cause)
{
    fprintf(stderr, "diloco-agent: logs and results are not stored: %s\n", cause);
    if (write_file(recorder->files, "cause", cause)) {
        renameat(recorder->files, "cause", recorder->files, "ready");
    }
}

static void note_open_results(const struct recorder *recorder)
{
    char results[PATH_MAX];
    snprintf(results, sizeof results, "%s/results", recorder->folder);
    int list = openat(recorder->files, "signs/signaled", O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    if (list >= 0) {
        dl_open_files_list(results, 0, list);
        close(list);
    }
}

static void take_signals(struct recorder *recorder)
{
    struct signalfd_siginfo signal;
    while (read(recorder->watched[SIGNALS].fd, &signal, sizeof signal) == (ssize_t)sizeof signal) {
        if (signal.ssi_signo != SIGCHLD && recorder->child > 0) {
            note_open_results(recorder);
            kill(recorder->child, (int)signal.ssi_signo);
        }
    }
    int status = 0;
    for (pid_t ended; (ended = waitpid(-1, &status, WNOHANG)) > 0;) {
        if (ended == recorder->child) {
            recorder->child = 0;
            recorder->code = WIFEXITED(status) ? WEXITSTATUS(status) : EXIT_SIGNAL + WTERMSIG(status);
        } else if (ended == recorder->uploader) {
            recorder->uploader = 0;
            if (recorder->child > 0) {
                give_up(recorder, "the uploader has ended; it needs python3 of version 3.8 or later");
            }
        }
    }
}

static int run(struct recorder *recorder)
{
    while (recorder->child > 0) {
        pass_output(recorder, -1);
        take_signals(recorder);
    }
    for (int i = 0; i < LOG_BYTES_MAX / PIPE_BYTES; i++) { /* An orphan may write forever. */
        pass_output(recorder, 0);
    }
    if (recorder->code != 0) {
        dprintf(recorder->log, "diloco-agent: the command exited with code %d\n", recorder->code);
    }
    dprintf(recorder->exit_pipe, "%d", recorder->code);
    close(recorder->exit_pipe);
    for (time_t until = time(NULL) + UPLOAD_SECONDS_MAX; recorder->uploader > 0 && time(NULL) < until;) {
        pass_output(recorder, 1000);
        take_signals(recorder);
    }
    pass_output(recorder, 0);
    return recorder->code;
}

/* A template's own folder, such as one on a volume, stays as it is. */
static void offer_results(const struct recorder *recorder)
{
    char path[PATH_MAX];
    if (getenv(DL_ENV_RESULTS) == NULL) {
        snprintf(path, sizeof path, "%s/results", recorder->folder);
        setenv(DL_ENV_RESULTS, path, 1);
        snprintf(path, sizeof path, "%s/ready", recorder->folder);
        setenv(DL_AGENT_RESULTS_READY, path, 1);
    }
}

static void set_cache(const char *variable, const char *parent, const char *name)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", parent, name);
    setenv(variable, path, 0);
}

/* The caches hold absolute paths, so all pods of a program have them in the same place (warm_start.py). */
static void offer_caches(const struct recorder *recorder)
{
    char parent[PATH_MAX / 2 + 64];
    const char *program = getenv(DL_ENV_PROGRAM);
    if (program == NULL) {
        return;
    }
    setenv(DL_AGENT_FOLDER, recorder->folder, 1);
    snprintf(parent, sizeof parent, "%.*s/diloco-cache-%.32s", (int)(strrchr(recorder->folder, '/') - recorder->folder),
             recorder->folder, program);
    if (getenv("TORCHINDUCTOR_CACHE_DIR") == NULL) { /* By default, Inductor keeps Triton's cache within its own. */
        set_cache("TRITON_CACHE_DIR", parent, "triton");
    }
    set_cache("TORCHINDUCTOR_CACHE_DIR", parent, "inductor");
    set_cache("JAX_COMPILATION_CACHE_DIR", parent, "jax");
    setenv("JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS", "0", 0); /* The exchange has hundreds of small programs. */
}

/* The parent keeps both ends of every pipe, so it never sees a hangup or a SIGPIPE on them. */
void record(const char *program, int signals)
{
    static struct recorder recorder;
    const char *wanted = getenv(DL_ENV_ARTIFACTS);
    int output[2], errors[2], code[2];
    if (wanted == NULL || wanted[0] == 0) {
        return;
    }
    if (!prepare_folder(&recorder) || pipe2(output, O_CLOEXEC) != 0 || pipe2(errors, O_CLOEXEC) != 0 ||
        pipe2(code, O_CLOEXEC) != 0) {
        fprintf(stderr, "diloco-agent: logs and results are not stored: %s: %s\n", recorder.folder, strerror(errno));
        return;
    }
    offer_results(&recorder);
    offer_caches(&recorder);
    if (!start_uploader(&recorder, program, code[0], errors[1])) {
        give_up(&recorder, "this container has no python3 in its PATH");
        return;
    }
    recorder.child = fork();
    if (recorder.child < 0) {
        perror("error diloco-agent: cannot fork");
        exit(EXIT_FAILURE);
    }
    if (recorder.child == 0) {
        dup2(output[1], STDOUT_FILENO);
        dup2(errors[1], STDERR_FILENO);
        return;
    }
    recorder.exit_pipe = code[1];
    recorder.watched[SIGNALS] = (struct pollfd){.fd = signals, .events = POLLIN};
    recorder.watched[OUTPUT] = (struct pollfd){.fd = output[0], .events = POLLIN};
    recorder.watched[ERRORS] = (struct pollfd){.fd = errors[0], .events = POLLIN};
    exit(run(&recorder));
}
