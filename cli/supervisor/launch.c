/* What the processes of a run are started with: a program, its arguments, and the environment by which it finds the job
 * (common/env.h). diloco-worker and programs of the user's own are told the same. */
#include "cli/supervisor/launch.h"

#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/process/environment.h"
#include "cli/process/process.h"
#include "cli/process/strays.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/endpoints.h"
#include "cli/supervisor/ranks.h"
#include "cli/supervisor/relay.h"
#include "common/artifacts.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "syncer/site/relay.h"

#define PORT_OPTION_MAX 32
#define ARGUMENTS_MAX 48

struct command { /* A command line with room for the texts made for it. */
    const char *argv[ARGUMENTS_MAX];
    size_t count;
    char id[16], listen[64];
    char job[OP_PATH_MAX], token[OP_PATH_MAX], state[OP_PATH_MAX], port[OP_PATH_MAX];
    char out[OP_PATH_MAX];
};

static void argument(struct command *command, const char *text)
{
    if (command->count + 1 < ARGUMENTS_MAX) {
        command->argv[command->count++] = text;
    }
}

static void option(struct command *command, const char *name, const char *value)
{
    argument(command, name);
    argument(command, value);
}

/* Which start of the learner it is, over all lives of the run. */
static uint64_t generation_of(const struct op_supervisor *s, const struct op_child *child)
{
    return ((uint64_t)s->life << 32) + child->incarnation;
}

static void syncer_command(const struct op_supervisor *s, const struct op_child *child, struct command *command)
{
    char name[48];
    argument(command, s->options->programs->syncer);
    option(command, "--job", command->job);
    snprintf(command->id, sizeof command->id, "%u", child->id);
    option(command, "--shard", command->id);
    /* Once known, the address stays: learners that train on will find the shard there again. */
    uint32_t port = s->spec->syncer.port != 0 ? s->spec->syncer.port + child->id : 0;
    if (s->endpoints->addresses[child->id][0] != 0) {
        snprintf(command->listen, sizeof command->listen, "%s", s->endpoints->addresses[child->id]);
    } else {
        snprintf(command->listen, sizeof command->listen, "127.0.0.1:%u", port);
    }
    option(command, "--listen", command->listen);
    op_rundir_path(&s->dir, "token", command->token);
    option(command, "--token-file", command->token);
    snprintf(name, sizeof name, "state/shard-%u/status.json", child->id);
    op_rundir_path(&s->dir, name, command->state);
    unlink(command->state); /* The last word of an earlier incarnation. */
    snprintf(name, sizeof name, "state/shard-%u", child->id);
    op_rundir_path(&s->dir, name, command->state);
    option(command, "--state-dir", command->state);
    snprintf(name, sizeof name, "ports/shard-%u", child->id);
    op_rundir_path(&s->dir, name, command->port);
    unlink(command->port);
    option(command, "--port-file", command->port);
    if (s->endpoints->ca[0] != 0) {
        argument(command, "--tls");
    }
    option(command, "--log-level", s->options->log_level);
}

static void worker_command(const struct op_supervisor *s, const struct op_child *child, struct command *command)
{
    bool is_learner = child->kind == OP_LEARNER;
    argument(command, s->options->programs->worker);
    argument(command, is_learner ? "learn" : "evaluate");
    option(command, "--job", command->job); /* The environment says this and the id, too; here people see them. */
    if (is_learner) {
        snprintf(command->id, sizeof command->id, "%u", child->id);
        option(command, "--learner", command->id);
    }
    option(command, "--log-level", s->options->log_level);
    if (!is_learner) {
        op_rundir_path(&s->dir, "final", command->out);
        option(command, "--export", command->out);
    }
    for (uint32_t i = 0; is_learner && i < s->options->learner_argument_count; i++) {
        argument(command, s->options->learner_arguments[i]);
    }
}

static void set_file(struct op_environment *environment, const char *variable, const struct op_supervisor *s,
                     const char *name)
{
    op_environment_set(environment, variable, "%s/%s", s->dir.path, name);
}

/* Writes the credential of a learner or the evaluator to a file of its own, tokens/NAME. */
static enum dl_rc write_token(const struct op_supervisor *s, const struct op_child *child, struct dl_err *err)
{
    char name[64], text[DL_SECRET_BYTES_MAX];
    struct dl_credential credential = {.holder = child->kind == OP_LEARNER ? DL_HOLDER_LEARNER : DL_HOLDER_EVALUATOR,
                                       .id = child->id,
                                       .generation = generation_of(s, child)};
    snprintf(name, sizeof name, "tokens/%s", child->name);
    enum dl_rc rc = op_rundir_credential(&s->dir, &credential, text, err);
    return rc == DL_OK ? op_rundir_write(&s->dir, name, text, 0600, err) : rc;
}

/* Under `diloco join`, the job's syncers are those of the invitation. */
static void describe_site(const struct op_supervisor *s, struct op_environment *environment)
{
    const struct dl_invitation *invitation = &s->options->join->invitation;
    DL_AUTO_FREE char *endpoints = dl_invitation_endpoints(invitation);
    environment->has_failed = environment->has_failed || endpoints == NULL;
    op_environment_set(environment, DL_ENV_ENDPOINTS, "%s", endpoints != NULL ? endpoints : "");
    op_environment_set(environment, DL_ENV_TOKEN_FILE, "%s/" OP_SITE_TOKEN_FILE, s->dir.path);
    op_environment_set(environment, DL_ENV_RESULT_FILE, "%s/" OP_SITE_RESULT_FILE, s->dir.path);
    op_environment_set(environment, DL_ENV_SITE, "%s", invitation->site);
    if (invitation->ca != NULL) {
        op_environment_set(environment, DL_ENV_CA_FILE, "%s/" OP_SITE_CA_FILE, s->dir.path);
    }
    if (s->relay->site != NULL) {
        op_environment_set(environment, DL_ENV_RELAY, "ws://%s", sy_site_relay_address(s->relay->site));
    }
}

/* How a learner or evaluator finds its job. */
static void describe_job(const struct op_supervisor *s, const struct op_child *child,
                         struct op_environment *environment)
{
    char endpoints[OP_ENDPOINTS_BYTES_MAX] = "", token[64];
    op_endpoints_text(s, endpoints);
    op_environment_set(environment, DL_ENV_JOB, "%s", s->spec->name);
    op_environment_set(environment, DL_ENV_ENDPOINTS, "%s", endpoints);
    op_environment_set(environment, DL_ENV_RUN, "%s", s->dir.path);
    set_file(environment, DL_ENV_JOB_FILE, s, "job.json");
    snprintf(token, sizeof token, "tokens/%s", child->name);
    set_file(environment, DL_ENV_TOKEN_FILE, s, token);
    op_environment_set(environment, DL_ENV_UID, "%s", child->uid);
    /* A child's own token orders its starts. A site's learners share one token, so there the variable has to. */
    uint64_t start = s->options->join != NULL ? generation_of(s, child) : child->incarnation;
    op_environment_set(environment, DL_ENV_INCARNATION, "%llu", (unsigned long long)start);
    if (child->kind == OP_LEARNER) {
        const struct dl_pool_spec *pool = &s->spec->learners.pools[child->pool];
        op_environment_set(environment, DL_ENV_LEARNER, "%u", child->id);
        op_environment_set(environment, DL_ENV_GRACE_SECONDS, "%lld",
                           (long long)(s->demand->wanted.limits.grace_ns / DL_NS_PER_SECOND));
        op_environment_set(environment, DL_ENV_POOL, "%s", pool->name);
        if (pool->site[0] != 0) {
            op_environment_set(environment, DL_ENV_SITE, "%s", pool->site);
        }
        op_environment_set(environment, DL_ENV_THREADS, "%u", s->demand->threads);
    } else {
        op_environment_set(environment, DL_ENV_EXPORT_FOLDER, "owned");
    }
    if (s->options->join != NULL) {
        describe_site(s, environment);
    }
}

bool op_launch_devices(const struct op_supervisor *s, const struct op_child *child, char out[OP_DEVICES_TEXT_MAX])
{
    const struct op_trainer *trainer = s->options->trainer;
    if (trainer == NULL || child->kind == OP_SYNCER) {
        return false;
    }
    uint32_t ranks = s->launch->share;
    /* An evaluator gets a GPU that the learners leave free, if there is one. */
    uint32_t each = child->kind == OP_LEARNER ? ranks : 1;
    uint32_t number = child->kind == OP_LEARNER ? child->id - s->first_id : s->demand->replicas * ranks;
    const char *visible = getenv(op_devices_variable());
    if (visible == NULL) {
        return op_devices_choose(s->launch->devices, each, number, out);
    }
    /* A single learner keeps all that it was given: one process may use several GPUs. */
    return (s->demand->replicas > 1 || number > 0) && op_devices_choose_among(visible, each, number, out);
}

/* The GPUs that this run may use. */
static uint32_t count_devices(const struct op_supervisor *s)
{
    const char *visible = getenv(op_devices_variable());
    return visible != NULL ? op_devices_count_listed(visible) : s->launch->devices;
}

/* The GPUs that the learners and the evaluator would need, so that no two processes share one. */
static uint32_t devices_wanted(const struct op_supervisor *s)
{
    return s->demand->replicas * s->launch->share + (s->options->trainer->evaluator != NULL);
}

double op_launch_gpus(const struct op_supervisor *s, const struct op_child *child)
{
    bool may_have_some = s->options->trainer != NULL && child->kind != OP_SYNCER && count_devices(s) > 0;
    return may_have_some ? child->rank_count * DL_MIN((double)count_devices(s) / devices_wanted(s), 1.0) : 0;
}

uint32_t op_launch_too_few_devices(const struct op_supervisor *s, const struct op_child *child)
{
    uint32_t count = count_devices(s);
    return child->rank_count > count ? count : 0;
}

/* What makes a program of the user's own behave among others on this machine, unless the user has chosen otherwise. */
static void advise_trainer(const struct op_supervisor *s, const struct op_child *child,
                           struct op_environment *environment)
{
    char devices[OP_DEVICES_TEXT_MAX];
    if (op_launch_devices(s, child, devices)) {
        op_environment_set(environment, op_devices_variable(), "%s", devices);
    }
    /* JAX would reserve 75 % of a GPU in each process. On a GPU of its own, that protects it from fragmentation. */
    uint32_t count = count_devices(s);
    if (count > 0 && devices_wanted(s) > count && getenv("XLA_PYTHON_CLIENT_MEM_FRACTION") == NULL &&
        getenv("XLA_CLIENT_MEM_FRACTION") == NULL) {
        op_environment_offer(environment, "XLA_PYTHON_CLIENT_PREALLOCATE", "false");
    }
    set_file(environment, DL_ENV_RESULTS, s, DL_ARTIFACTS_RESULTS);
    char library[OP_PATH_MAX];
    const char *worker = s->options->programs->worker, *slash = strrchr(worker, '/');
    snprintf(library, sizeof library, "%.*s/../lib/libdiloco.so", (int)(slash != NULL ? slash - worker : 0), worker);
    if (access(library, R_OK) == 0) {
        op_environment_offer(environment, DL_ENV_LIBRARY, "%s", library);
    }
    if (child->kind == OP_LEARNER && s->launch->launcher.options > 0) {
        op_environment_offer(environment, "PET_NPROC_PER_NODE", "%u", s->launch->share); /* torchrun's default */
    }
    /* PyTorch would take every core. */
    uint32_t threads = s->demand->threads / s->launch->share;
    op_environment_offer(environment, "OMP_NUM_THREADS", "%u", DL_MAX(threads, 1u));
    /* A restarted learner need not compile again. Inductor and Triton keep their caches on a machine by themselves. */
    op_environment_offer(environment, "JAX_COMPILATION_CACHE_DIR", "%s/jax-cache", s->dir.path);
    op_environment_offer(environment, "JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS", "0");
    op_environment_offer(environment, "PYTHONUNBUFFERED", "1"); /* Logs show what happens now. */
}

/* A port that nobody listens on now; 0: there is none. */
static uint16_t free_port(void)
{
    DL_AUTO_FD int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    bool is_bound = fd >= 0 && bind(fd, (struct sockaddr *)&address, sizeof address) == 0 &&
                    getsockname(fd, (struct sockaddr *)&address, &size) == 0;
    return is_bound ? ntohs(address.sin_port) : 0;
}

/* The variables by which torch.distributed finds the other processes of the learner, as torchrun sets them. */
static void describe_ranks(const struct op_child *child, uint32_t rank, uint16_t port,
                           struct op_environment *environment)
{
    op_environment_set(environment, "RANK", "%u", rank);
    op_environment_set(environment, "LOCAL_RANK", "%u", rank);
    op_environment_set(environment, "WORLD_SIZE", "%u", child->rank_count);
    op_environment_set(environment, "LOCAL_WORLD_SIZE", "%u", child->rank_count);
    op_environment_set(environment, "GROUP_RANK", "0"); /* All are on this machine. */
    op_environment_set(environment, "MASTER_ADDR", "127.0.0.1");
    op_environment_set(environment, "MASTER_PORT", "%u", port);
    op_environment_offer(environment, "GLOO_SOCKET_IFNAME", "lo"); /* They would listen at the host's address. */
    op_environment_offer(environment, "NCCL_SOCKET_IFNAME", "lo");
}

/* Launchers share one default port. An option of the user's comes later, and so wins. */
static char *const *with_own_port(const struct op_launcher *launcher, char *const *words, char option[PORT_OPTION_MAX],
                                  char *out[OP_TRAINER_ARGUMENTS_MAX + 2])
{
    snprintf(option, PORT_OPTION_MAX, "%s=%u", launcher->port_option, free_port());
    for (uint32_t i = 0; i < OP_TRAINER_ARGUMENTS_MAX && words[i] != NULL; i++) {
        out[i + (i >= launcher->options)] = words[i];
    }
    out[launcher->options] = option;
    return out;
}

void op_launch_log(const struct op_supervisor *s, const struct op_child *child, uint32_t rank, char out[OP_PATH_MAX])
{
    op_rundir_log(&s->dir, child->name, rank, out);
}

static enum dl_rc start_rank(struct op_supervisor *s, struct op_child *child, uint32_t rank,
                             const struct op_process *plan, const struct op_environment *environment,
                             struct dl_err *err)
{
    char log[OP_PATH_MAX];
    struct stat info;
    op_launch_log(s, child, rank, log);
    child->ranks[rank].log_from = stat(log, &info) == 0 ? (int64_t)info.st_size : 0;
    struct op_process process = *plan;
    process.out_path = process.err_path = log;
    process.environment = op_environment_get(environment);
    return process.environment != NULL ? op_process_start(&process, &child->ranks[rank].pid, err)
                                       : dl_err_set(err, DL_ENOMEM, "no memory for its environment");
}

enum dl_rc op_launch(struct op_supervisor *s, struct op_child *child, struct dl_err *err)
{
    const struct op_trainer *trainer = child->kind != OP_SYNCER ? s->options->trainer : NULL;
    struct command command = {0};
    struct op_environment environment;
    op_environment_init(&environment, environ);
    op_rundir_path(&s->dir, "job.json", command.job);
    struct op_process process = {.argv = (char *const *)command.argv};
    bool has_ranks = trainer != NULL && trainer->ranks.max > 0 && child->kind == OP_LEARNER;
    uint16_t port = has_ranks ? free_port() : 0;
    op_environment_set(&environment, DL_ENV_DATA_REVISION, "%u", s->spec->training.data.revision);
    if (child->kind == OP_SYNCER) {
        syncer_command(s, child, &command);
        op_environment_set(&environment, DL_ENV_STATE_MARKER, "%s/shard-%u.started", s->dir.path, child->id);
        if (s->options->trainer != NULL) {
            op_environment_set(&environment, DL_ENV_CUSTOM_TRAINER, "1");
        }
    } else {
        describe_job(s, child, &environment);
        worker_command(s, child, &command);
    }
    if (trainer != NULL) {
        advise_trainer(s, child, &environment);
        process.argv = child->kind == OP_LEARNER ? trainer->learner : trainer->evaluator;
        process.folder = trainer->folder;
    }
    char option[PORT_OPTION_MAX], *words[OP_TRAINER_ARGUMENTS_MAX + 2] = {NULL};
    if (child->kind == OP_LEARNER && child->id > s->first_id && s->launch->launcher.options > 0) {
        process.argv = with_own_port(&s->launch->launcher, process.argv, option, words);
    }
    enum dl_rc rc = child->kind == OP_SYNCER || s->options->join != NULL ? DL_OK : write_token(s, child, err);
    for (uint32_t rank = 0; rc == DL_OK && rank < child->rank_count; rank++) {
        if (has_ranks) {
            describe_ranks(child, rank, port, &environment);
        }
        rc = start_rank(s, child, rank, &process, &environment, err);
    }
    op_environment_release(&environment);
    child->pid = child->ranks[0].pid;
    if (rc != DL_OK) {
        op_ranks_kill(child);
        while (!op_ranks_reap(child, 0)) {
        }
    }
    return rc;
}

/* Scripts write to RUN/results. The link lets exports and the bucket treat it like the results that a syncer stores. */
static enum dl_rc prepare_results(const struct op_supervisor *s, struct dl_err *err)
{
    char path[OP_PATH_MAX], artifacts[OP_PATH_MAX], link[OP_PATH_MAX];
    op_rundir_path(&s->dir, DL_ARTIFACTS_RESULTS, path);
    op_rundir_path(&s->dir, "state/shard-0/" DL_ARTIFACTS_FOLDER, artifacts);
    op_rundir_path(&s->dir, "state/shard-0/" DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_RESULTS, link);
    if (dl_make_folders(path, 0777) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "create %s", path);
    }
    unlink(link); /* The run folder may have moved. */
    if (s->options->join == NULL && (dl_make_folders(artifacts, 0750) != 0 || symlink(path, link) != 0)) {
        fprintf(stderr, "warning: exports and the bucket will lack %s, because the link %s cannot be created: %s\n",
                path, link, strerror(errno));
    }
    return DL_OK;
}

void op_launch_divide_devices(struct op_supervisor *s)
{
    const struct op_trainer *trainer = s->options->trainer;
    const struct op_launcher launcher =
        trainer->ranks.max == 0 ? op_launcher_find(trainer->learner) : (struct op_launcher){0};
    uint32_t count = count_devices(s);
    uint32_t learners = DL_MAX(s->demand->replicas, 1u), ranks = DL_MAX(trainer->ranks.max, launcher.ranks);
    if (trainer->ranks.min <= count && count < trainer->ranks.max && count > 0) { /* Elastic learners fit the GPUs. */
        ranks = count;
        op_demand_set_all_rooms(s, count);
    }
    s->launch->launcher = launcher;
    s->launch->share = DL_MAX(ranks == 0 && launcher.options > 0 ? count / learners : ranks, 1u);
    uint32_t used = DL_MIN(learners, count / s->launch->share) * s->launch->share + (trainer->evaluator != NULL);
    if (launcher.override != NULL && count > 1 && learners > 1) {
        op_events_add(&s->events, s->now_ns, "warning", "", "with %s, all learners use the same GPUs: leave it out",
                      launcher.override);
    } else if (used < count && s->launch->share <= count) {
        op_events_add(&s->events, s->now_ns, "warning", "",
                      "%u of %u GPUs get no process of their own: change the number "
                      "of learners or of their processes (--nproc), or list fewer in %s",
                      count - used, count, op_devices_variable());
    }
}

enum dl_rc op_launch_prepare_trainer(struct op_supervisor *s, struct dl_err *err)
{
    char run[OP_PATH_MAX + 16];
    s->launch->devices = op_devices_count(OP_DEVICES_FOLDER);
    if (s->launch->devices == 0) {
        s->launch->devices =
            op_devices_count_amd(OP_DEVICES_FOLDER, OP_DEVICES_DRM_FOLDER, getenv("ROCR_VISIBLE_DEVICES"));
    }
    snprintf(run, sizeof run, DL_ENV_RUN "=%s", s->dir.path);
    char code[OP_PATH_MAX]; /* The Python package refuses other code than this records, so a resume accepts an edit. */
    op_rundir_path(&s->dir, "code.json", code);
    unlink(code);
    enum dl_rc rc = op_trainer_save(s->options->trainer, &s->dir, err);
    rc = rc == DL_OK ? prepare_results(s, err) : rc;
    return rc == DL_OK ? op_strays_guard((const char *const[]){run, NULL}, &s->launch->guard_fd, err) : rc;
}
