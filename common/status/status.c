/* Reads and writes the /status of a syncer, or of a whole job, as struct dl_job_status. */
#include "common/status/status.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"

const char *dl_status_phase_name(enum dl_status_phase phase)
{
    return dl_status_phase_names[phase];
}

const char *dl_learner_link_name(enum dl_learner_link link)
{
    return dl_status_link_names[link];
}

const char *dl_status_result_name(int result)
{
    return result >= 0 && result <= DL_STOP_FAILED ? dl_stop_result_names[result] : NULL;
}

int dl_status_result_parse(const char *name)
{
    return dl_name_index(dl_stop_result_names, name, DL_STATUS_RESULT_NONE);
}

void dl_status_init(struct dl_job_status *status)
{
    *status = (struct dl_job_status){0};
    dl_record_parse(&dl_job_record, NULL, status);
    status->shards = status->shards_heard = 0;
    snprintf(status->message, sizeof status->message, "no syncer has answered yet");
}

void dl_status_release(struct dl_job_status *status)
{
    free(status->learners);
    free(status->fragments);
    free(status->sites.items);
    free(status->learner_warnings.items);
    dl_status_init(status);
}

const struct dl_learner_status *dl_status_learner(const struct dl_job_status *status, uint32_t learner)
{
    for (uint32_t i = 0; i < status->learner_count; i++) {
        if (status->learners[i].learner == learner) {
            return &status->learners[i];
        }
    }
    return NULL;
}

double dl_status_learner_share(const struct dl_job_status *status, uint32_t learner)
{
    double merged = 0, lost = 0;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        if (status->learners[i].learner == learner) {
            merged += status->learners[i].tokens_merged;
            lost += status->learners[i].tokens_lost;
        }
    }
    return dl_merged_share(merged, lost);
}

double dl_status_learner_weight(const struct dl_job_status *status, uint32_t learner)
{
    double sum = NAN;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *one = &status->learners[i];
        if (one->learner == learner && !isnan(one->weight_share)) {
            sum = fmax(sum, 0) + one->weight_share;
        }
    }
    return sum;
}

/* Within a learner id, the newest admission comes first. Combined entries have none, so the state and the last contact
 * decide. */
static int compare_learners(const void *left, const void *right)
{
    const struct dl_learner_status *a = left, *b = right;
    if (a->learner != b->learner) {
        return a->learner < b->learner ? -1 : 1;
    }
    if (a->admission != b->admission) {
        return a->admission > b->admission ? -1 : 1;
    }
    if (a->link != b->link) {
        return a->link > b->link ? -1 : 1;
    }
    if (a->heard_seconds_ago < b->heard_seconds_ago || a->heard_seconds_ago > b->heard_seconds_ago) {
        return a->heard_seconds_ago < b->heard_seconds_ago ? -1 : 1;
    }
    return strcmp(a->uid, b->uid);
}

static int compare_fragments(const void *left, const void *right)
{
    const struct dl_fragment_status *a = left, *b = right;
    return a->fragment == b->fragment ? 0 : (a->fragment < b->fragment ? -1 : 1);
}

void dl_status_sort(struct dl_job_status *status)
{
    qsort(status->learners, status->learner_count, sizeof *status->learners, compare_learners);
    qsort(status->fragments, status->fragment_count, sizeof *status->fragments, compare_fragments);
}

/* Returns NULL without memory. */
static void *parse_array(const struct dl_record_field *table, const cJSON *tree, const char *key, uint32_t most,
                         uint32_t *count)
{
    uint32_t capacity = DL_MIN((uint32_t)cJSON_GetArraySize(cJSON_GetObjectItemCaseSensitive(tree, key)), most);
    void *records = calloc(capacity + 1, table->size);
    *count = records != NULL ? dl_record_parse_array(table, tree, key, records, capacity) : 0;
    return records;
}

static void forget_without_loss(struct dl_validation *validation)
{
    if (!isfinite(validation->loss)) {
        *validation = (struct dl_validation){.loss = NAN};
    }
}

enum dl_rc dl_status_parse_tree(const cJSON *tree, struct dl_job_status *out, struct dl_err *err)
{
    if (dl_json_text(tree, "phase", NULL) == NULL) {
        return dl_err_set(err, DL_EINVAL, "this is not a syncer's status: no member 'phase'");
    }
    struct dl_job_status status = {0};
    dl_record_parse(&dl_job_record, tree, &status);
    if (status.warning_code == DL_CODE_NONE) {
        status.warning_code = dl_warning_code_infer(status.warning);
    }
    if (status.storage_warning_code == DL_CODE_NONE) {
        status.storage_warning_code = dl_warning_code_infer(status.storage_warning);
    }
    forget_without_loss(&status.validation_first);
    forget_without_loss(&status.validation_last);
    dl_audit_make_plain(&status.audit);
    status.learners = parse_array(&dl_learner_record, tree, "learners", DL_STATUS_LEARNERS_MAX, &status.learner_count);
    status.fragments =
        parse_array(&dl_fragment_record, tree, "fragments", DL_SPEC_FRAGMENTS_MAX, &status.fragment_count);
    status.sites.items = parse_array(&dl_site_record, tree, "sites", DL_SITES_MAX, &status.sites.count);
    if (status.learners == NULL || status.fragments == NULL || status.sites.items == NULL ||
        !dl_warnings_parse(tree, DL_WARNINGS_KEY, DL_WARNINGS_MAX, &status.learner_warnings)) {
        dl_status_release(&status);
        return dl_err_set(err, DL_ENOMEM, "no memory for the status of job %s", dl_json_text(tree, "job", ""));
    }
    dl_status_sort(&status);
    dl_status_release(out);
    *out = status;
    return DL_OK;
}

enum dl_rc dl_status_parse(const char *text, size_t size, struct dl_job_status *out, struct dl_err *err)
{
    cJSON *tree = NULL;
    enum dl_rc rc = dl_json_parse(text, size, &tree, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = dl_status_parse_tree(tree, out, err);
    cJSON_Delete(tree);
    return rc;
}

void dl_status_put_as(const struct dl_job_status *status, enum dl_record_form form, struct dl_json_out *out)
{
    dl_record_put(&dl_job_record, status, form, out);
    dl_record_put_array(&dl_learner_record, "learners", status->learners, status->learner_count, form, out);
    dl_record_put_array(&dl_site_record, "sites", status->sites.items, status->sites.count, form, out);
    dl_record_put_array(&dl_fragment_record, "fragments", status->fragments, status->fragment_count, form, out);
    if (status->learner_warnings.count > 0) { /* This comes last, so that a syncer can cut it off for a site. */
        dl_warnings_put(&status->learner_warnings, DL_WARNINGS_KEY, out);
    }
}

void dl_status_put(const struct dl_job_status *status, struct dl_json_out *out)
{
    dl_status_put_as(status, DL_FORM_JOB, out);
}
