/* Takes a job in a cluster back to a checkpoint (see rollback.h). */
#include "cli/cluster/rollback.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "cli/cluster/checkpoints.h"
#include "cli/cluster/download.h"
#include "common/checkpoint_space.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "common/text/time_text.h"
#include "operator/render/rollback_pod.h"

#define POLL_NS (500 * DL_NS_PER_MS)
#define RUN_NS (12 * 3600 * DL_NS_PER_SECOND) /* A large model is read from its disks as a whole. */
#define WHY_BYTES 240
/* Values of the job's annotation: what becomes of the job after the rollback. */
#define RESUMES "then-resume"
#define STAYS "then-stay-suspended"

struct turn {
    struct op_cluster *cluster;
    struct op_rollback *wanted;
    char job[DL_SPEC_NAME_MAX];
    char id[OP_CHECKPOINT_ID_BYTES];
    const char *checkpoint; /* As the pods get it. */
    const char *revoked;    /* Not NULL: the pods revoke this site instead. */
    const char *name;       /* Not NULL: they make a checkpoint instead. */
    bool removes;           /* They remove `checkpoint` instead. */
    bool has_bucket;
    uint32_t shards;
    uint64_t generation; /* The suspended job's. */
    bool is_check;       /* The pods only find out whether their shards can go back. */
    bool was_suspended, resumes;
    bool is_repeat; /* An earlier call has begun, and nobody knows how far it came. */
};

/* Returns the object of a list whose `key` is `value`. */
static const cJSON *find(const cJSON *list, const char *key, const char *value)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, list)
    {
        if (strcmp(dl_json_text(item, key, ""), value) == 0) {
            return item;
        }
    }
    return NULL;
}

static void say(const char *text)
{
    puts(text);
    fflush(stdout);
}

static void pause_shortly(void)
{
    nanosleep(&(struct timespec){.tv_nsec = POLL_NS}, NULL);
}

/* An API server that is being updated comes back. */
static bool is_away(enum dl_rc rc)
{
    return rc == DL_ENET || rc == DL_ETIMEOUT;
}

/* --- the job --- */

static enum dl_rc read_job(struct turn *t, struct op_job_object *job, struct dl_err *err)
{
    enum dl_rc rc = op_cluster_job(t->cluster, job, err);
    if (rc == DL_OK) {
        snprintf(t->job, sizeof t->job, "%s", job->name);
        t->shards = job->shards;
        t->generation = job->generation;
        t->has_bucket = op_job_has_bucket(job);
    }
    return rc;
}

static enum dl_rc look_at_job(struct turn *t, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = read_job(t, &job, err);
    if (rc != DL_OK) {
        return rc;
    }
    t->is_repeat = job.is_suspended && job.rollback[0] != 0;
    t->was_suspended = job.is_suspended;
    t->resumes =
        t->wanted->resumes || (!job.is_suspended && job.phase != OP_JOB_STOPPED) || strcmp(job.rollback, RESUMES) == 0;
    if (job.is_deleted) {
        rc = dl_err_set(err, DL_EINVAL, "job %s is being deleted", t->job);
    } else if (op_job_require_home(&job, err) != DL_OK) {
        rc = err->rc;
    } else if (job.phase == OP_JOB_SUCCEEDED) { /* Suspending reopens only a Failed or Stopped job. */
        rc = dl_err_set(
            err, DL_EINVAL,
            "job %s is over (Succeeded). Use `diloco export --checkpoint ID` for earlier weights, or `diloco submit "
            "--resume %s --checkpoint ID --budget N --keep-code` with a higher budget to train on from them",
            t->job, t->job);
    } else if (job.phase == OP_JOB_FINISHING && !job.is_suspended) {
        rc = dl_err_set(err, DL_EINVAL, "job %s is Finishing: try again once it has ended", t->job);
    }
    return rc;
}

static enum dl_rc suspend(struct turn *t, struct dl_err *err)
{
    char patch[256], now[DL_TIME_TEXT_MAX];
    snprintf(patch, sizeof patch,
             "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_ROLLBACK "\":\"%s\",\"" OP_ANNOTATION_ROLLED_BACK
             "\":\"%s\"}},\"spec\":{\"suspend\":true}}",
             t->resumes ? RESUMES : STAYS, dl_time_text(dl_wall_ns(), 0, now));
    return op_cluster_patch_job(t->cluster, patch, err);
}

/* Gives the job back as it was found. */
static enum dl_rc release(struct turn *t, struct dl_err *err)
{
    return op_cluster_patch_job(t->cluster,
                                t->resumes ? OP_ROLLBACK_RESUME
                                           : "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_ROLLBACK "\":null}}}",
                                err);
}

/* Waits until the operator says that no pod of the job is left. */
static enum dl_rc await_suspension(struct turn *t, struct dl_err *err)
{
    int64_t until_ns = dl_now_ns() + t->wanted->wait_ns;
    for (;; pause_shortly()) {
        OP_AUTO_JOB job = {0};
        enum dl_rc rc = read_job(t, &job, err);
        if (rc != DL_OK && !is_away(rc)) {
            return rc;
        }
        if (rc == DL_OK && !job.is_suspended) {
            t->wanted->is_suspended = false;
            return dl_err_set(err, DL_ECONFLICT, "somebody has resumed job %s meanwhile", t->job);
        }
        if (job.is_current && job.phase == OP_JOB_SUSPENDED) {
            return DL_OK;
        }
        if (dl_now_ns() >= until_ns && rc != DL_OK) {
            return rc;
        }
        if (dl_now_ns() >= until_ns) {
            return dl_err_set(err, DL_ETIMEOUT, "job %s still has pods after %" PRId64 " s%s", t->job,
                              t->wanted->wait_ns / DL_NS_PER_SECOND,
                              job.is_current ? ": kubectl get pods says which"
                                             : ", and no operator has looked: does it run?");
        }
    }
}

/* --- the pods --- */

struct pod_state {
    bool is_there, is_running, is_over, is_leaving;
    int code;
    char mark[OP_CHECKPOINT_ID_BYTES + 160];
    char why[WHY_BYTES]; /* What it waits for, or its last words. */
};

static void copy_last_line(const char *text, char out[WHY_BYTES])
{
    size_t end = strlen(text), begin;
    while (end > 0 && text[end - 1] == '\n') {
        end--;
    }
    for (begin = end; begin > 0 && text[begin - 1] != '\n'; begin--) {
    }
    snprintf(out, WHY_BYTES, "%.*s", (int)DL_MIN(end - begin, (size_t)WHY_BYTES - 1), text + begin);
}

static void read_pod(const cJSON *pod, struct pod_state *out)
{
    const cJSON *metadata = dl_json_member(pod, "metadata"), *status = dl_json_member(pod, "status");
    const cJSON *state =
        dl_json_member(find(dl_json_member(status, "containerStatuses"), "name", OP_ROLLBACK), "state");
    const cJSON *ended = dl_json_member(state, "terminated"), *waiting = dl_json_member(state, "waiting");
    const cJSON *scheduled = find(dl_json_member(status, "conditions"), "type", "PodScheduled");
    bool has_failed = strcmp(dl_json_text(status, "phase", ""), "Failed") == 0;
    *out = (struct pod_state){.is_there = pod != NULL,
                              .is_running = dl_json_member(state, "running") != NULL,
                              .is_over = ended != NULL || has_failed,
                              .is_leaving = dl_json_member(metadata, "deletionTimestamp") != NULL,
                              .code = ended != NULL ? (int)dl_json_u32(ended, "exitCode", 1) : 1};
    snprintf(out->mark, sizeof out->mark, "%s",
             dl_json_text(dl_json_member(metadata, "annotations"), OP_ANNOTATION_ROLLBACK, ""));
    const cJSON *telling = ended != NULL                                                 ? ended
                           : has_failed                                                  ? status
                           : waiting != NULL                                             ? waiting
                           : strcmp(dl_json_text(scheduled, "status", ""), "False") == 0 ? scheduled
                                                                                         : NULL;
    copy_last_line(dl_json_text(telling, "message", dl_json_text(telling, "reason", "")), out->why);
}

/* Writes nothing when the API server does not answer. */
static enum dl_rc look_at_pod(struct turn *t, const char *name, struct pod_state *out, struct dl_err *err)
{
    cJSON *pod = NULL;
    enum dl_rc rc = op_cluster_get(t->cluster, &op_res_pods, name, &pod, err);
    rc = rc == DL_ENOTFOUND ? DL_OK : rc;
    if (rc == DL_OK) {
        read_pod(pod, out);
    }
    cJSON_Delete(pod);
    return rc;
}

static enum dl_rc render(struct turn *t, uint32_t shard, const char *mark, char **text, struct dl_err *err)
{
    char name[OP_CHILD_NAME_MAX];
    DL_AUTO_FREE char *set = NULL;
    op_owned_name(OP_OWNED_SET, t->job, "", name);
    enum dl_rc rc = op_cluster_get_text(t->cluster, &op_res_stateful_sets, name, &set, err);
    if (rc == DL_ENOTFOUND) {
        return dl_err_set(err, rc, "job %s has no state yet: it has never run", t->job);
    }
    const struct op_rollback_pod pod = {.job = t->job,
                                        .shard = shard,
                                        .shards = t->shards,
                                        .is_check = t->is_check,
                                        .checkpoint = t->checkpoint,
                                        .revoked = t->revoked,
                                        .name = t->name,
                                        .removes = t->removes,
                                        .has_bucket = t->has_bucket && t->revoked == NULL,
                                        .mark = mark};
    return rc == DL_OK ? op_render_rollback(&pod, set, text, err) : rc;
}

/* Starts a shard's pod. One that an interrupted call has left goes on, if it does the same; the end of another is
 * waited for. */
static enum dl_rc start_pod(struct turn *t, uint32_t shard, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    char name[OP_CHILD_NAME_MAX], mark[sizeof((struct pod_state *)0)->mark];
    int64_t until_ns = dl_now_ns() + t->wanted->wait_ns;
    op_rollback_pod_name(t->job, shard, name);
    snprintf(mark, sizeof mark, "%" PRIu64 "%s %.170s", t->generation,
             t->is_check          ? " check"
             : t->revoked != NULL ? " revoke"
             : t->name != NULL    ? " name"
             : t->removes         ? " remove"
                                  : "",
             t->revoked != NULL ? t->revoked
             : t->name != NULL  ? t->name
                                : t->checkpoint);
    enum dl_rc rc = render(t, shard, mark, &text, err);
    for (; rc == DL_OK; pause_shortly()) {
        struct pod_state there;
        rc = op_cluster_create(t->cluster, &op_res_pods, name, text, NULL, err);
        if (rc != DL_EEXISTS) {
            return rc;
        }
        rc = look_at_pod(t, name, &there, err);
        if (rc != DL_OK || (there.is_there && !there.is_leaving && strcmp(there.mark, mark) == 0)) {
            return rc;
        }
        if (there.is_over && !there.is_leaving) {
            rc = op_cluster_delete(t->cluster, &op_res_pods, name, err);
            rc = rc == DL_ENOTFOUND ? DL_OK : rc;
        }
        if (rc == DL_OK && dl_now_ns() >= until_ns) {
            rc = dl_err_set(err, DL_ETIMEOUT, "another rollback is under way: wait for pod %s, or delete it", name);
        }
    }
    return rc;
}

static enum dl_rc explain(struct turn *t, const char *name, const struct pod_state *pod, struct dl_err *err)
{
    if (!t->is_check) { /* With 2 it has found nothing to go back to; but several shards have been checked before. */
        t->wanted->is_begun = t->is_repeat || t->shards > 1 || pod->code != 2;
    }
    return dl_err_set(err, pod->code == 2 ? DL_EINVAL : DL_EIO, "pod %s ended with %d: %s", name, pod->code, pod->why);
}

/* A pod that downloads from the bucket logs how far it is. */
static void read_progress(struct turn *t, const char *name, char line[WHY_BYTES])
{
    DL_AUTO_FREE char *log = NULL;
    struct dl_err ignored;
    char last[WHY_BYTES] = "";
    if (op_cluster_log(t->cluster, name, OP_ROLLBACK, &log, &ignored) == DL_OK && log != NULL) {
        copy_last_line(log, last);
    }
    snprintf(line, WHY_BYTES, "%s", strncmp(last, DL_BUCKET_PROGRESS, strlen(DL_BUCKET_PROGRESS)) == 0 ? last : "");
}

static enum dl_rc await_pod(struct turn *t, const char *name, struct pod_state *pod, struct dl_err *err)
{
    char told[WHY_BYTES] = "";
    int64_t begin_ns = dl_now_ns(), heard_ns = begin_ns;
    for (;; pause_shortly()) {
        enum dl_rc rc = look_at_pod(t, name, pod, err);
        if (is_away(rc) && dl_now_ns() - heard_ns < t->wanted->wait_ns) {
            continue;
        }
        heard_ns = dl_now_ns();
        t->wanted->is_begun = t->wanted->is_begun || (pod->is_running && !t->is_check);
        if (rc != DL_OK || !pod->is_there) {
            return rc != DL_OK ? rc : dl_err_set(err, DL_EGONE, "somebody has deleted pod %s", name);
        }
        if (pod->is_over) {
            return pod->code == 0 ? DL_OK : explain(t, name, pod, err);
        }
        int64_t waited_ns = dl_now_ns() - begin_ns;
        if (!pod->is_running && waited_ns >= t->wanted->wait_ns) {
            return dl_err_set(err, DL_ETIMEOUT, "pod %s does not start: %s", name, pod->why);
        }
        if (waited_ns >= RUN_NS) {
            return dl_err_set(err, DL_ETIMEOUT, "pod %s still runs", name);
        }
        if (pod->is_running && t->has_bucket) {
            read_progress(t, name, pod->why);
        }
        if (pod->why[0] != 0 && strcmp(pod->why, told) != 0) {
            memcpy(told, pod->why, sizeof told);
            printf("pod %s %s %s\n", name, pod->is_running ? "is" : "waits:", told);
            fflush(stdout);
        }
    }
}

/* Waits for a shard's pod and asks it to go. `*words` gets what it has printed; the caller frees. */
static enum dl_rc finish_pod(struct turn *t, uint32_t shard, char **words, struct dl_err *err)
{
    struct dl_err ignored;
    struct pod_state pod = {.is_there = true};
    char name[OP_CHILD_NAME_MAX];
    op_rollback_pod_name(t->job, shard, name);
    enum dl_rc rc = await_pod(t, name, &pod, err);
    if (rc == DL_OK) {
        rc = op_cluster_log(t->cluster, name, OP_ROLLBACK, words, err);
        rc = t->is_check ? rc : DL_OK; /* What has been changed stays so. */
    }
    if (pod.is_running) {
        return rc; /* The next call finds it. */
    }
    enum dl_rc ended = op_cluster_delete(t->cluster, &op_res_pods, name, rc == DL_OK ? err : &ignored);
    return rc == DL_OK && ended != DL_ENOTFOUND ? ended : rc;
}

/* Runs the pods of shards `first` to `end` - 1 side by side. `*words` gets what the first one has printed. */
static enum dl_rc run_pods(struct turn *t, uint32_t first, uint32_t end, char **words, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    uint32_t started = first;
    while (rc == DL_OK && started < end) {
        rc = start_pod(t, started, err);
        started += rc == DL_OK ? 1 : 0;
    }
    for (uint32_t s = first; s < started; s++) {
        DL_AUTO_FREE char *said = NULL;
        struct dl_err own;
        enum dl_rc finished = finish_pod(t, s, &said, &own);
        if (rc == DL_OK && finished != DL_OK) {
            rc = finished;
            *err = own;
        }
        if (s == first) {
            *words = dl_take(said);
        }
    }
    return rc;
}

/* The id is the last word that the pod of shard 0 has printed. */
static void take_id(struct turn *t, const char *words)
{
    char line[WHY_BYTES];
    copy_last_line(words != NULL ? words : "", line);
    const char *space = strrchr(line, ' ');
    snprintf(t->id, sizeof t->id, "%.*s", (int)sizeof t->id - 1, space != NULL ? space + 1 : line);
    t->checkpoint = t->id;
}

/* Finds out whether all shards can go back, before any of them is changed. The first one says to which checkpoint. */
static enum dl_rc check_shards(struct turn *t, struct dl_err *err)
{
    DL_AUTO_FREE char *words = NULL, *unused = NULL;
    t->is_check = true;
    say("finding out whether all syncers have the checkpoint");
    enum dl_rc rc = run_pods(t, 0, 1, &words, err);
    if (rc == DL_OK) {
        take_id(t, words);
        rc = run_pods(t, 1, t->shards, &unused, err);
    }
    t->is_check = false;
    return rc;
}

static enum dl_rc change_shards(struct turn *t, struct dl_err *err)
{
    DL_AUTO_FREE char *words = NULL;
    enum dl_rc rc = t->shards > 1 ? check_shards(t, err) : DL_OK; /* A single one is checked before it is changed. */
    rc = rc == DL_OK ? run_pods(t, 0, t->shards, &words, err) : rc;
    char *rest = rc == DL_OK ? words : NULL;
    for (const char *line; (line = strsep(&rest, "\n")) != NULL;) {
        if (line[0] != 0 && strncmp(line, DL_BUCKET_PROGRESS, strlen(DL_BUCKET_PROGRESS)) != 0) {
            puts(line);
        }
    }
    return rc;
}

enum dl_rc op_rollback_run(struct op_cluster *cluster, struct op_rollback *rollback, struct dl_err *err)
{
    struct turn t = {.cluster = cluster, .wanted = rollback, .checkpoint = rollback->checkpoint};
    enum dl_rc rc = look_at_job(&t, err);
    if (rc == DL_OK && !t.is_repeat) { /* What cannot work is refused before anything is changed. */
        DL_AUTO_FREE char *unused = NULL;
        /* A caller that resumes the job has suspended it after the same search. */
        rc =
            t.was_suspended && rollback->resumes ? DL_OK : op_cluster_checkpoint_find(cluster, t.checkpoint, t.id, err);
        t.checkpoint = t.id[0] != 0 ? t.id : t.checkpoint; /* Otherwise the pod looks it up. */
        rc = rc == DL_OK ? render(&t, 0, "", &unused, err) : rc;
        rc = rc == DL_OK ? suspend(&t, err) : rc;
    }
    if (rc != DL_OK) {
        return rc;
    }
    rollback->is_suspended = true;
    rollback->is_begun = t.is_repeat;
    say("waiting until the job is suspended");
    rc = await_suspension(&t, err);
    rc = rc == DL_OK ? change_shards(&t, err) : rc;
    rc = rc == DL_OK ? release(&t, err) : rc;
    if (rc == DL_OK) {
        say(t.resumes ? "the job resumes"
                      : "the job stays suspended; to train on: diloco submit --resume JOB --continue --keep-code");
    }
    return rc;
}

/* --- a job at rest --- */

/* DL_AGAIN: the job's syncers run, or are about to. */
static enum dl_rc look_at_resting_job(struct turn *t, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    if (read_job(t, &job, err) != DL_OK) {
        return err->rc;
    }
    return job.is_over || (job.is_at_rest && job.is_suspended) ? op_job_require_home(&job, err) : DL_AGAIN;
}

enum dl_rc op_rollback_revoke(struct op_cluster *cluster, const char *site, int64_t wait_ns, struct dl_err *err)
{
    struct op_rollback wanted = {.wait_ns = wait_ns};
    struct turn t = {.cluster = cluster, .wanted = &wanted, .revoked = site};
    DL_AUTO_FREE char *words = NULL;
    enum dl_rc rc = look_at_resting_job(&t, err);
    rc = rc == DL_OK ? run_pods(&t, 0, t.shards, &words, err) : rc;
    /* A syncer that has started meanwhile may have read the old file, so then it is asked too. */
    rc = rc == DL_OK ? look_at_resting_job(&t, err) : rc;
    if (rc == DL_OK && words != NULL) {
        printf("%s", words);
    }
    return rc;
}

enum dl_rc op_rollback_edit_checkpoints(struct op_cluster *cluster, const char *name, const char *removed,
                                        int64_t wait_ns, struct dl_err *err)
{
    struct op_rollback wanted = {.wait_ns = wait_ns};
    struct turn t = {
        .cluster = cluster, .wanted = &wanted, .checkpoint = removed, .name = name, .removes = removed != NULL};
    DL_AUTO_FREE char *words = NULL, *unused = NULL;
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = look_at_resting_job(&t, err);
    rc = rc == DL_OK ? op_cluster_job(cluster, &job, err) : rc;
    if (rc == DL_OK && job.rollback[0] != 0) {
        return dl_err_set(err, DL_EINVAL, "a rollback of job %s is unfinished: complete it first", t.job);
    }
    rc = rc == DL_OK ? run_pods(&t, 0, 1, &words, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    take_id(&t, words);
    rc = look_at_resting_job(&t, err);
    rc = rc == DL_AGAIN ? dl_err_set(err, DL_ECONFLICT, "somebody has resumed job %s meanwhile", t.job) : rc;
    rc = rc == DL_OK ? run_pods(&t, 1, t.shards, &unused, err) : rc;
    if (rc != DL_OK) {
        return dl_err_wrap(err, "only some shards have %s checkpoint %s", t.removes ? "removed" : "made", t.id);
    }
    printf("%s %s\n", t.removes ? "removed" : "checkpoint", t.id);
    if (!t.removes && t.has_bucket) {
        say("it goes to the bucket when the job runs again");
    }
    return DL_OK;
}
