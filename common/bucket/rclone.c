/* Starts rclone with our defaults, waits for it, and turns its exit status into an error (see rclone.h). */
#include "common/bucket/rclone.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>

#include "common/bucket/secret.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/compat.h"
#include "common/os/stop_signals.h"

#define POLL_MS 100
#define NICENESS 5 /* Merges take priority over checksums and TLS. */
#define CHILD_STACK_BYTES ((size_t)256 * 1024)
#define LOG_TAIL_BYTES 2048
#define SETTING_BYTES 320
#define COMPUTED_SETTINGS 7
#define SECRET_BYTES_MAX ((size_t)2 << 20) /* A Secret holds at most 1 MiB. */
enum { EXIT_NO_FOLDER = 3, EXIT_NO_FILE = 4, EXIT_NO_PROGRAM = 127 };

/* These are environment variables rather than flags, so that users can override them and older versions of rclone
 * ignore those that they do not know. */
static const char *const defaults[] = {
    "RCLONE_S3_ENV_AUTH=true",
    "RCLONE_S3_NO_CHECK_BUCKET=true", /* Needs no permission to create buckets, and a typo creates none. */
    "RCLONE_GCS_NO_CHECK_BUCKET=true",
    "RCLONE_GCS_BUCKET_POLICY_ONLY=true",
    "RCLONE_ASK_PASSWORD=false",
    "RCLONE_CONTIMEOUT=15s",
    "RCLONE_TIMEOUT=2m",
    "RCLONE_RETRIES=2",
    "RCLONE_LOW_LEVEL_RETRIES=3",
    "RCLONE_TRANSFERS=2", /* Each transfer buffers tens of megabytes within the syncer's memory limit. */
};

/* With these backends, env_auth takes the place of other credentials. So it is the default only without any. */
static const struct {
    const char *remote, *setting;
    const char *credentials[12];
} identities[] = {
    {":gcs:", "RCLONE_GCS_ENV_AUTH=true", {"RCLONE_GCS_TOKEN=", "RCLONE_GCS_ACCESS_TOKEN="}},
    {":azureblob:",
     "RCLONE_AZUREBLOB_ENV_AUTH=true",
     {"RCLONE_AZUREBLOB_KEY=", "RCLONE_AZUREBLOB_SAS_URL=", "RCLONE_AZUREBLOB_CONNECTION_STRING=",
      "RCLONE_AZUREBLOB_CLIENT_ID=", "RCLONE_AZUREBLOB_SERVICE_PRINCIPAL_FILE=", "RCLONE_AZUREBLOB_USE_MSI=",
      "RCLONE_AZUREBLOB_USE_AZ=", "RCLONE_AZUREBLOB_USE_EMULATOR="}},
};

struct child {
    const char *argv[DL_RCLONE_WORDS_MAX + 2];
    const char **environment;
    char endpoint[SETTING_BYTES], region[SETTING_BYTES];
    char ca_cert[SETTING_BYTES + PATH_MAX], cert_file[SETTING_BYTES + PATH_MAX];
    int input, output, log;
};

/* Returns the place of the variable that `setting` names, which is the end if it is missing. */
static const char **find(const char **environment, const char *setting)
{
    size_t i = 0, name_size = strcspn(setting, "=") + 1;
    while (environment[i] != NULL && strncmp(environment[i], setting, name_size) != 0) {
        i++;
    }
    return &environment[i];
}

static void set_default(const char **environment, const char *setting)
{
    const char **place = find(environment, setting);
    *place = *place != NULL ? *place : setting;
}

/* Empty if the variable is missing. `name` ends with "=". */
static const char *value_of(const char **environment, const char *name)
{
    const char *setting = *find(environment, name);
    return setting != NULL ? setting + strlen(name) : "";
}

static bool is_backend(const struct dl_bucket *bucket, const char *remote)
{
    return strncmp(bucket->remote, remote, strlen(remote)) == 0;
}

static void set_identity(const struct dl_bucket *bucket, const char **environment)
{
    for (size_t i = 0; i < DL_COUNT_OF(identities); i++) {
        bool is_needed = is_backend(bucket, identities[i].remote);
        for (const char *const *name = identities[i].credentials; *name != NULL; name++) {
            const char *value = value_of(environment, *name);
            is_needed = is_needed && (value[0] == 0 || strcmp(value, "false") == 0);
        }
        if (is_needed) {
            set_default(environment, identities[i].setting);
        }
    }
}

/* Amazon's SDK fails if AWS_CA_BUNDLE is set, since it cannot configure rclone's HTTP client. So the bundle goes to
 * rclone for s3:// URLs, and to Go's own trust store for configured remotes and for identity services. */
static void move_ca_bundle(const struct dl_bucket *bucket, const char **environment, struct child *child)
{
    const char *bundle = value_of(environment, "AWS_CA_BUNDLE=");
    if (bundle[0] == 0 || (bucket->remote[0] == ':' && !is_backend(bucket, ":s3:"))) {
        return;
    }
    snprintf(child->ca_cert, sizeof child->ca_cert, "RCLONE_CA_CERT=%s", bundle);
    snprintf(child->cert_file, sizeof child->cert_file, "SSL_CERT_FILE=%s", bundle);
    *find(environment, "AWS_CA_BUNDLE=") = "AWS_CA_BUNDLE=";
    set_default(environment, child->cert_file);
    if (is_backend(bucket, ":s3:")) {
        set_default(environment, child->ca_cert);
    }
}

/* The result points into `secret`. */
static const char **make_environment(const struct dl_bucket *bucket, struct child *child, struct dl_buf *secret)
{
    size_t count = 0, secrets = dl_bucket_secret_read(secret);
    while (environ[count] != NULL) {
        count++;
    }
    size_t capacity = count + secrets + DL_COUNT_OF(defaults) + COMPUTED_SETTINGS + 1;
    const char **environment = secret->failed ? NULL : calloc(capacity, sizeof *environment);
    if (environment == NULL) {
        return NULL;
    }
    memcpy(environment, environ, count * sizeof *environment);
    for (const char *setting = secret->data; secrets > 0; secrets--, setting += strlen(setting) + 1) {
        *find(environment, setting) = setting;
    }
    for (size_t i = 0; i < DL_COUNT_OF(defaults); i++) {
        set_default(environment, defaults[i]);
    }
    set_identity(bucket, environment);
    move_ca_bundle(bucket, environment, child);
    if (!is_backend(bucket, ":s3:")) {
        return environment; /* The settings below would override those of a configured remote. */
    }
    snprintf(child->endpoint, sizeof child->endpoint, "RCLONE_S3_ENDPOINT=%s", bucket->endpoint);
    snprintf(child->region, sizeof child->region, "RCLONE_S3_REGION=%s", value_of(environment, "AWS_REGION="));
    set_default(environment, child->endpoint);
    set_default(environment, child->region);
    set_default(environment, bucket->endpoint[0] != 0 ? "RCLONE_S3_PROVIDER=Other" : "RCLONE_S3_PROVIDER=AWS");
    /* In a bucket that KMS encrypts by default, an ETag looks like an MD5 sum but is none, and rclone would take every
     * transfer for corrupt. The service still verifies each upload's Content-MD5, and checkpoints have own hashes. */
    set_default(environment, "RCLONE_IGNORE_CHECKSUM=true");
    set_default(environment, "RCLONE_S3_USE_MULTIPART_ETAG=false");
    return environment;
}

/* Runs in the parent's memory until exec, so it must not allocate or take locks. */
__attribute__((no_sanitize("address", "thread"))) static int exec_child(void *argument)
{
    const struct child *child = argument;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    setpriority(PRIO_PROCESS, 0, NICENESS);
    if (dup2(child->input, STDIN_FILENO) >= 0 && dup2(child->output, STDOUT_FILENO) >= 0 &&
        dup2(child->log, STDERR_FILENO) >= 0) {
        dl_close_from(STDERR_FILENO + 1);
        execvpe(child->argv[0], (char *const *)child->argv, (char *const *)child->environment);
    }
    return EXIT_NO_PROGRAM;
}

/* fork() would stall a syncer while the page tables of the whole model are copied, and posix_spawn() cannot make the
 * child die with its parent. Returns -1 with errno on failure. */
static pid_t spawn(const struct dl_bucket *bucket, const char *const *words, int output, int log)
{
    struct child child = {.argv = {"rclone"}, .output = output, .log = log};
    for (size_t i = 0; words[i] != NULL; i++) {
        assert(i < DL_RCLONE_WORDS_MAX);
        child.argv[i + 1] = words[i];
    }
    DL_AUTO_FD int input = open("/dev/null", O_RDONLY | O_CLOEXEC);
    __attribute__((cleanup(dl_buf_release))) struct dl_buf secret;
    dl_buf_init(&secret, SECRET_BYTES_MAX);
    DL_AUTO_FREE const char **environment = make_environment(bucket, &child, &secret);
    DL_AUTO_FREE char *stack = malloc(CHILD_STACK_BYTES);
    if (input < 0 || environment == NULL || stack == NULL) {
        return -1;
    }
    child.input = input;
    child.environment = environment;
    return clone(exec_child, stack + CHILD_STACK_BYTES, CLONE_VM | CLONE_VFORK | SIGCHLD, &child);
}

/* Keeps the last line of rclone's log, which sums up a failure. */
struct last_line {
    char text[LOG_TAIL_BYTES];
    size_t size;
    bool is_complete;
};

static void take_log(struct last_line *line, const char *bytes, size_t size)
{
    for (size_t i = 0; i < size; i++) {
        /* A new entry starts with its date. Other lines continue the previous one. */
        line->size = line->is_complete && bytes[i] >= '0' && bytes[i] <= '9' ? 0 : line->size;
        line->is_complete = bytes[i] == '\n';
        if (line->size + 1 < sizeof line->text) {
            bool is_plain = bytes[i] >= ' ' && bytes[i] <= '~' && bytes[i] != '"';
            line->text[line->size++] = (char)(is_plain ? bytes[i] : ' ');
        }
    }
    line->text[line->size] = 0;
}

/* Reads both pipes until the child closes them. */
static enum dl_rc collect(const struct dl_bucket *bucket, struct pollfd pipes[2], int64_t timeout_ns,
                          struct dl_buf *output, struct last_line *log, struct dl_err *err)
{
    int64_t deadline_ns = dl_now_ns() + timeout_ns;
    while (pipes[0].fd >= 0 || pipes[1].fd >= 0) {
        if (bucket->is_cancelled != NULL ? bucket->is_cancelled(bucket->context) : dl_stop_signal_is_pending()) {
            return dl_err_set(err, DL_EGONE, "the transfer was cancelled");
        }
        if (dl_now_ns() >= deadline_ns) {
            return dl_err_set(err, DL_ETIMEOUT, "rclone did not finish in %.0f s", (double)timeout_ns / 1e9);
        }
        int ready = poll(pipes, 2, POLL_MS);
        for (int i = 0; ready > 0 && i < 2; i++) {
            char bytes[4096];
            ssize_t got = pipes[i].revents != 0 ? read(pipes[i].fd, bytes, sizeof bytes) : -1;
            if (got == 0) {
                pipes[i].fd = -1;
            } else if (got > 0 && i == 1) {
                take_log(log, bytes, (size_t)got);
            } else if (got > 0 && output != NULL) {
                dl_buf_append(output, bytes, (size_t)got);
            }
        }
    }
    return DL_OK;
}

static enum dl_rc explain(int status, const struct last_line *log, struct dl_err *err)
{
    enum { HEAD = 90, TAIL = 70 }; /* Conditions are short, and the middle of a long message is the request's URL. */
    if (!WIFEXITED(status)) {
        return dl_err_set(err, DL_EIO, "rclone was killed by signal %d (out of memory?)", WTERMSIG(status));
    }
    int code = WEXITSTATUS(status);
    if (code == EXIT_NO_PROGRAM) {
        return dl_err_set(err, DL_EUNSUPPORTED, "buckets need rclone in PATH: install it (apt-get install rclone)");
    }
    const char *last = strstr(log->text, "last error was: ");
    const char *text =
        last != NULL ? last + strlen("last error was: ") : log->text + strspn(log->text, "0123456789/: ");
    size_t size = strlen(text);
    enum dl_rc rc = code == EXIT_NO_FOLDER || code == EXIT_NO_FILE ? DL_ENOTFOUND : DL_ENET;
    return size <= HEAD + TAIL ? dl_err_set(err, rc, "rclone: %s", text)
                               : dl_err_set(err, rc, "rclone: %.*s...%s", HEAD, text, text + size - TAIL);
}

enum dl_rc dl_rclone_run(const struct dl_bucket *bucket, const char *const *words, int64_t timeout_ns,
                         struct dl_buf *output, struct dl_err *err)
{
    int out[2] = {-1, -1}, log[2] = {-1, -1};
    pid_t pid = pipe2(out, O_CLOEXEC) == 0 && pipe2(log, O_CLOEXEC) == 0 ? spawn(bucket, words, out[1], log[1]) : -1;
    int error = errno, status = 0;
    DL_AUTO_FD int out_fd = out[0];
    DL_AUTO_FD int log_fd = log[0];
    dl_cleanup_fd(&out[1]);
    dl_cleanup_fd(&log[1]);
    if (pid < 0) {
        return dl_err_errno(err, DL_EIO, error, "starting rclone");
    }
    struct last_line line = {.size = 0};
    struct pollfd pipes[2] = {{.fd = out_fd, .events = POLLIN}, {.fd = log_fd, .events = POLLIN}};
    enum dl_rc rc = collect(bucket, pipes, timeout_ns, output, &line, err);
    if (rc != DL_OK) {
        kill(pid, SIGKILL);
    }
    if (TEMP_FAILURE_RETRY(waitpid(pid, &status, 0)) < 0) {
        return dl_err_errno(err, DL_EIO, errno, "waiting for rclone");
    }
    if (rc == DL_OK && output != NULL && output->failed) {
        return dl_err_set(err, DL_ENOMEM, "rclone printed more than %zu bytes", output->max);
    }
    return rc != DL_OK || status == 0 ? rc : explain(status, &line, err);
}
