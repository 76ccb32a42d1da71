/* Changes a job and makes it train again, whatever its phase (see change.h). */
#include "cli/submit/change.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>

#include "cli/cluster/checkpoints.h"
#include "cli/cluster/rollback.h"
#include "cli/submit/code.h"
#include "cli/submit/difference.h"
#include "cli/submit/guest.h"
#include "cli/submit/resume.h"
#include "cli/submit/shared_claims.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/spec/document.h"
#include "operator/render/objects_internal.h"

#define PATCH_TRIES 8
#define POLL_US 250000
#define NOTICE_NS (120 * DL_NS_PER_SECOND) /* For the operator to see a change. */

struct resuming {
    struct op_cluster *cluster;
    const struct op_resume_options *options;
    struct op_job_object found; /* The job as it was. */
    struct op_resume resume;
    struct op_submission submission;
    cJSON *wanted;
    bool has_new_code;
    struct op_resume_change change;
    char checkpoint[OP_CHECKPOINT_ID_BYTES];
};

/* --- the changed job --- */

static enum dl_rc read_job(struct resuming *r, struct dl_err *err)
{
    enum dl_rc rc = op_cluster_job(r->cluster, &r->found, err);
    if (rc == DL_OK && (r->options->budget > 0 || r->options->checkpoint != NULL)) {
        rc = op_job_require_home(&r->found, err);
    }
    return rc == DL_OK ? op_resume_read(r->found.text, &r->resume, err) : rc;
}

/* As with --join, a site may pass the inviting job's manifest. */
static enum dl_rc load_site_manifest(const struct resuming *r, char **out, struct dl_spec **spec, struct dl_err *err)
{
    DL_AUTO_FREE char *written = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(r->options->manifest, DL_JSON_BYTES_MAX, &written, &size, err);
    rc = rc == DL_OK
             ? op_guest_job_document(&(struct op_guest_job){.written = written, .site = r->found.invitation}, out, err)
             : rc;
    return rc == DL_OK ? dl_spec_parse(*out, strlen(*out), r->options->manifest, spec, NULL, err) : rc;
}

static enum dl_rc load_manifest(const struct resuming *r, char **out, struct dl_err *err)
{
    static struct dl_spec_warnings warnings;
    struct dl_spec *spec = NULL;
    enum dl_rc rc;
    if (r->found.is_site) {
        rc = load_site_manifest(r, out, &spec, err);
    } else {
        struct dl_buf text;
        dl_buf_init(&text, DL_JSON_BYTES_MAX);
        rc = dl_spec_load_document(r->options->manifest, &text, &spec, &warnings, err);
        *out = dl_buf_take(&text);
        op_submit_print_warnings(&warnings);
    }
    dl_spec_free(spec);
    if (rc != DL_OK || *out == NULL) {
        return rc != DL_OK ? rc : dl_err_set(err, DL_ENOMEM, "no memory for the job");
    }
    DL_AUTO_JSON cJSON *written = cJSON_Parse(*out);
    const char *here = op_cluster_namespace(r->cluster);
    const char *named = dl_json_text(dl_json_member(written, "metadata"), "namespace", here);
    return strcmp(named, here) == 0 ? DL_OK
                                    : dl_err_set(err, DL_EINVAL, "%s names the namespace %s, not %s: choose it with -n",
                                                 r->options->manifest, named, here);
}

/* The folder is packed. The job's own archive takes its place unless code differs, since the same files may pack to
 * other bytes. `is_meant`: the owner has repeated the command. */
static enum dl_rc compare_code(struct resuming *r, bool is_meant, struct dl_err *err)
{
    struct op_archive stored = {0};
    struct op_difference difference = {0};
    enum dl_rc rc = op_submit_code_load(r->cluster, r->resume.parts, &stored, err);
    rc = rc == DL_OK ? op_difference_find(&stored, &r->submission.code, r->options->job, &difference, err) : rc;
    r->has_new_code = rc != DL_OK || difference.code_count > 0 || (is_meant && difference.stray_count > 0);
    if (rc == DL_EINVAL || (rc == DL_EDENIED && is_meant)) { /* This is how damaged code is repaired. */
        fputs("note: the job's code cannot be read, so this folder replaces it\n", stderr);
        rc = DL_OK;
    } else if (rc == DL_OK && difference.list.size > 0) {
        fprintf(stderr,
                r->has_new_code ? "this folder differs from the job's code:\n%s"
                                : "note: the job keeps its code, because only logs and other stray files differ:\n%s",
                difference.list.data);
        rc =
            !r->has_new_code || difference.is_related || is_meant
                ? DL_OK
                : dl_err_set(err, DL_EINVAL,
                             "this folder has little in common with the code of job %s, so it may be another project. "
                             "Add --keep-code to leave the code as it is, or repeat the command after -- to replace it",
                             r->options->job);
    }
    if (!r->has_new_code) {
        free(r->submission.code.data);
        r->submission.code = stored;
        stored.data = NULL;
    }
    free(stored.data);
    dl_buf_release(&difference.list);
    return rc;
}

/* A folder without the job's script must not replace its code: the owner may be attaching from anywhere. */
static enum dl_rc choose_code(struct resuming *r, char *const *given, struct dl_err *err)
{
    char *const *command = given != NULL ? given : r->resume.command;
    if (!r->options->keeps_code && command != NULL && (given != NULL || op_submit_code_is_here(command))) {
        if (op_submit_code_pack(&r->submission, command, err) != DL_OK) {
            return dl_err_wrap(err, "shipping this folder (--keep-code would not)");
        }
        r->has_new_code = true;
        return cJSON_GetArraySize(r->resume.parts) > 0 ? compare_code(r, given != NULL, err) : DL_OK;
    }
    if (given != NULL && cJSON_GetArraySize(r->resume.parts) == 0) {
        return dl_err_set(err, DL_EINVAL, "--keep-code: job %s has no submitted code", r->options->job);
    }
    if (!r->options->keeps_code && command != NULL) {
        fputs("note: the job keeps its code, because its script was not found in this folder. To ship the folder "
              "anyway, repeat the command after --\n",
              stderr);
    }
    return op_submit_code_load(r->cluster, r->resume.parts, &r->submission.code, err);
}

static enum dl_rc render(struct resuming *r, const char *document, struct dl_err *err)
{
    struct op_submission submission = r->submission;
    struct dl_spec *spec = NULL;
    char bucket_url[DL_SPEC_WEIGHTS_MAX];
    enum dl_rc rc = dl_spec_parse_stored(document, strlen(document), "the changed job", &spec, err);
    const cJSON *bucket = dl_json_member(r->found.spec, "bucket");
    if (rc == DL_OK && spec->bucket.url[0] != 0 && dl_json_text(bucket, "url", "")[0] == 0) {
        rc = op_submit_bucket_url(spec->bucket.url, bucket_url, err);
        submission.bucket_url = bucket_url;
    }
    bool has_new_templates = submission.command != NULL && (r->resume.has_new_pools || r->resume.command == NULL);
    submission.document = document;
    submission.spec = spec;
    submission.is_stored = true;
    submission.omits_storage = !has_new_templates;
    if (has_new_templates) {
        op_submit_fit(r->cluster, &submission);
    }
    rc = rc == DL_OK ? op_manifests_job(&submission, &r->wanted, err) : rc;
    dl_spec_free(spec);
    op_manifests_warn(r->wanted, stderr);
    if (rc == DL_OK) {
        op_shared_claims_warn(r->cluster, r->wanted);
    }
    return rc;
}

static bool asks_for_change(const struct resuming *r, const struct op_submission *given)
{
    return r->has_new_code || r->options->manifest != NULL || r->options->budget > 0 || given->command != NULL ||
           given->evaluator != NULL || given->image != NULL || given->requirements != NULL ||
           given->data_claim != NULL || given->secret != NULL || given->gpus > 0;
}

static enum dl_rc prepare(struct resuming *r, const struct op_submission *given, struct dl_err *err)
{
    DL_AUTO_FREE char *manifest = NULL, *document = NULL;
    enum dl_rc rc = read_job(r, err);
    rc = rc == DL_OK ? op_submit_check_options(r->cluster, given, err) : rc;
    rc = rc == DL_OK && r->options->manifest != NULL ? load_manifest(r, &manifest, err) : rc;
    rc = rc == DL_OK ? op_resume_edit(&r->resume, manifest, r->options->budget, &r->submission, &document, err) : rc;
    if (r->submission.image != NULL && given->image == NULL) {
        fprintf(stderr, "note: --image %s still applies to all pools\n", r->submission.image);
    }
    if (r->submission.gpus != given->gpus) {
        fprintf(stderr, "note: --gpus %u still applies to all pools\n", r->submission.gpus);
    }
    rc = rc == DL_OK ? choose_code(r, given->command, err) : rc;
    if (rc == DL_OK && asks_for_change(r, given)) {
        rc = render(r, document, err);
    } else if (rc == DL_OK) { /* This version might render the job otherwise than the one that submitted it. */
        r->wanted = cJSON_Duplicate(r->resume.stored, true);
        rc = r->wanted != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the job");
    }
    return rc == DL_OK ? op_resume_compare(r->resume.stored, r->wanted, &r->change, err) : rc;
}

/* Refuses what cannot work before anything is changed. */
static enum dl_rc check_phase(struct resuming *r, struct dl_err *err)
{
    const char *job = r->options->job, *checkpoint = r->options->checkpoint;
    if (r->found.is_deleted) {
        return dl_err_set(err, DL_EINVAL, "job %s is being deleted", job);
    }
    if (r->found.phase == OP_JOB_FINISHING) {
        return dl_err_set(err, DL_EINVAL,
                          "job %s is Finishing: try again once it has ended, or only attach with --keep-code", job);
    }
    if (r->found.phase == OP_JOB_SUCCEEDED && !r->found.is_site && !r->change.raises_budget) {
        return dl_err_set(err, DL_EINVAL,
                          "job %s has used its budget of %" PRIu64
                          ": raise it with --budget to train on, or only download the weights with --keep-code",
                          job, r->change.tokens_before);
    }
    if (checkpoint == NULL && r->found.is_suspended && r->found.rollback[0] != 0) {
        return dl_err_set(err, DL_EINVAL, "a rollback of job %s is unfinished: complete it with --checkpoint ID", job);
    }
    return checkpoint != NULL ? op_cluster_checkpoint_find(r->cluster, checkpoint, r->checkpoint, err) : DL_OK;
}

/* --- changing it --- */

/* The code that is being replaced stays until the next change at least, for its pods and for a revert. So does
 * that of the proven templates in the job's status, to which a failed rollout falls back. */
static void retire_code(struct resuming *r)
{
    cJSON *earlier = op_tree_array(r->resume.record, "earlierCode");
    DL_AUTO_JSON cJSON *both = cJSON_CreateArray();
    cJSON_AddItemReferenceToArray(both, op_tree_object(r->resume.stored, "spec"));
    cJSON_AddItemReferenceToArray(both, op_tree_object(r->wanted, "spec"));
    cJSON_AddItemReferenceToArray(both, op_tree_object(r->found.tree, "status"));
    DL_AUTO_FREE char *in_use = cJSON_PrintUnformatted(both);
    if (in_use != NULL) {
        op_submit_code_prune(r->cluster, earlier, r->found.uid, in_use);
    }
    const cJSON *name;
    cJSON_ArrayForEach(name, r->resume.parts)
    {
        cJSON_AddItemToArray(earlier, cJSON_Duplicate(name, false));
    }
}

static void annotate(struct resuming *r)
{
    DL_AUTO_FREE char *record = cJSON_PrintUnformatted(r->resume.record);
    op_tree_text(op_tree_object(op_tree_object(r->wanted, "metadata"), "annotations"), OP_ANNOTATION_SUBMISSION,
                 record != NULL ? record : "{}");
}

/* A merge patch replaces all pools, so it must not overwrite someone else's edit. Status updates conflict, too. */
static enum dl_rc send_patch(struct resuming *r, bool suspends, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *patch = op_resume_patch(r->resume.stored, r->wanted);
    op_tree_bool(op_tree_object(patch, "spec"), "suspend", suspends);
    op_tree_text(op_tree_object(patch, "metadata"), "uid", r->found.uid);
    enum dl_rc rc = DL_ECONFLICT;
    for (int tries = 0; rc == DL_ECONFLICT && tries < PATCH_TRIES; tries++) {
        OP_AUTO_JOB job = {0};
        if (op_cluster_job(r->cluster, &job, err) != DL_OK) {
            return err->rc;
        }
        bool has_ended = job.phase != r->found.phase && (job.is_over || job.phase == OP_JOB_FINISHING);
        if (has_ended || !cJSON_Compare(job.spec, r->found.spec, true)) {
            return dl_err_set(err, DL_ECONFLICT, "job %s has changed meanwhile: repeat the command", r->options->job);
        }
        op_tree_text(op_tree_object(patch, "metadata"), "resourceVersion",
                     dl_json_text(job.metadata, "resourceVersion", ""));
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(patch);
        rc = text != NULL ? op_cluster_patch_job(r->cluster, text, err)
                          : dl_err_set(err, DL_ENOMEM, "no memory for the job");
    }
    return rc;
}

/* Until the operator has seen a change, the status still shows the end of the last attempt. */
static enum dl_rc await_operator(struct resuming *r, bool *rolls_out, struct dl_err *err)
{
    for (int64_t until_ns = dl_now_ns() + NOTICE_NS; dl_now_ns() < until_ns; usleep(POLL_US)) {
        OP_AUTO_JOB job = {0};
        enum dl_rc rc = op_cluster_job(r->cluster, &job, err);
        const cJSON *learners = dl_json_member(job.spec, "learners");
        *rolls_out = strcmp(dl_json_text(learners, "updateStrategy", ""), "RollingUpdate") == 0;
        if (rc == DL_OK ? job.is_current : rc != DL_ENET && rc != DL_ETIMEOUT) {
            return rc;
        }
    }
    return dl_err_set(err, DL_ETIMEOUT,
                      "job %s was changed, but no operator has taken that up. Check that one of this version runs, and "
                      "repeat the command with --continue",
                      r->options->job);
}

static enum dl_rc leave_suspension(struct resuming *r, struct dl_err *err)
{
    if (r->options->checkpoint == NULL) {
        return op_cluster_patch_job(r->cluster, "{\"spec\":{\"suspend\":false}}", err);
    }
    struct op_rollback rollback = {.checkpoint = r->checkpoint[0] != 0 ? r->checkpoint : r->options->checkpoint,
                                   .wait_ns = OP_ROLLBACK_WAIT_NS,
                                   .resumes = true};
    return op_rollback_run(r->cluster, &rollback, err) == DL_OK
               ? DL_OK
               : dl_err_wrap(err, "job %s stays suspended until you repeat the command", r->options->job);
}

/* A restored job is meant to train. */
static void save_manifests(struct resuming *r, const char *folder)
{
    cJSON_DeleteItemFromObjectCaseSensitive(op_tree_object(r->wanted, "spec"), "suspend");
    cJSON_DeleteItemFromObjectCaseSensitive(op_tree_object(op_tree_object(r->wanted, "metadata"), "annotations"),
                                            OP_ANNOTATION_ROLLBACK);
    op_submit_save_manifests(folder, &r->submission, r->wanted);
}

static void print_changes(const struct resuming *r)
{
    printf("%s job %s, with %s code", r->change.is_any ? "updated" : "continuing", r->options->job,
           r->has_new_code ? "new" : "the same");
    if (r->change.tokens_after != r->change.tokens_before) {
        printf(" and a budget of %" PRIu64 " instead of %" PRIu64, r->change.tokens_after, r->change.tokens_before);
    }
    putchar('\n');
}

static enum dl_rc change_job(struct resuming *r, const char *folder, struct dl_err *err)
{
    /* Suspending reopens a job that is over, even if nothing else changes. */
    bool is_over = r->found.is_over, rolls_out = false;
    bool suspends = r->options->checkpoint != NULL || (is_over && !r->change.raises_budget);
    enum dl_rc rc = check_phase(r, err);
    rc = rc == DL_OK ? op_submit_code_store(r->cluster, &r->submission, r->found.uid, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    if (r->change.is_any) {
        op_resume_enable_rollout(r->wanted);
        retire_code(r);
    }
    annotate(r);
    /* A job can end while it is being suspended, and only an edit reopens it. */
    bool toggles = suspends && is_over && r->found.is_suspended;
    if (send_patch(r, suspends && !toggles, err) != DL_OK) {
        return err->rc;
    }
    print_changes(r);
    save_manifests(r, folder);
    fflush(stdout);
    rc = toggles ? op_cluster_patch_job(r->cluster, "{\"spec\":{\"suspend\":true}}", err) : DL_OK;
    rc = rc == DL_OK ? await_operator(r, &rolls_out, err) : rc;
    if (rc == DL_OK && suspends) {
        rc = leave_suspension(r, err);
        return rc == DL_OK ? await_operator(r, &rolls_out, err) : rc;
    }
    if (rc == DL_OK && r->change.is_any && !rolls_out && !r->found.is_at_rest) {
        fputs("warning: running learners keep their code and options until you delete their pods, because "
              "spec.learners.updateStrategy is OnDelete or the operator predates it\n",
              stderr);
    }
    return rc;
}

static enum dl_rc change_or_attach(struct resuming *r, struct op_submitted *out, struct dl_err *err)
{
    const cJSON *ttl = dl_json_member(dl_json_member(r->wanted, "spec"), "ttlSecondsAfterFinished");
    *out = (struct op_submitted){.is_site = r->found.is_site,
                                 .expires = ttl != NULL && cJSON_IsRaw(ttl) && ttl->valuestring[0] != '-'};
    snprintf(out->job, sizeof out->job, "%s", r->options->job);
    if (dl_make_folders(op_job_folder(&r->found, out->folder), 0777) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "create %s", out->folder);
    }
    if (r->change.is_any || r->options->continues || r->options->checkpoint != NULL) {
        return change_job(r, out->folder, err);
    }
    if (r->found.is_at_rest) {
        printf("nothing changed, so job %s stays %s; to train on, add %s\n", out->job, r->found.phase_name,
               op_job_resume_options(&r->found));
    }
    save_manifests(r, out->folder); /* Another machine may have changed the job. */
    return DL_OK;
}

enum dl_rc op_submit_resume(struct op_cluster *cluster, const struct op_resume_options *options,
                            const struct op_submission *given, struct op_submitted *out, struct dl_err *err)
{
    struct resuming r = {.cluster = cluster, .options = options, .submission = *given};
    r.submission.name = options->job;
    enum dl_rc rc = prepare(&r, given, err);
    if (rc == DL_OK && options->is_dry_run) {
        op_resume_enable_rollout(r.wanted);
        annotate(&r);
        rc = op_manifests_print(&r.submission, r.wanted, stdout, err);
    } else if (rc == DL_OK) {
        rc = change_or_attach(&r, out, err);
    }
    free(r.submission.code.data);
    op_resume_release(&r.resume);
    cJSON_Delete(r.wanted);
    op_job_object_release(&r.found);
    return rc;
}
