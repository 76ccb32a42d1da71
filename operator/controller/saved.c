/* Carries a job's in-memory state across operator restarts, as JSON text in status.controllerState. It is written
 * with the rest of the status, so it costs no request of its own and may be a few seconds old. */
#include "operator/controller/saved.h"

#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/life.h"
#include "operator/controller/owned.h"
#include "operator/controller/proven.h"
#include "operator/controller/sizing.h"

char *op_saved_write(const struct op_job *job, bool is_over)
{
    if (job->planner == NULL) { /* The spec has been invalid since this process started. */
        return NULL;
    }
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_record_put(&op_job_record_table, &job->record, DL_FORM_JOB, &out);
    /* An operator of 0.8.0 may take the lease during an upgrade, and without these takes the job for an old one. */
    dl_json_put_bool(&out, "failoverByDefault", true);
    dl_json_put_bool(&out, "rollsByDefault", true);
    dl_json_put_bool(&out, "avoidsSpot", true);
    dl_json_put_bool(&out, "modelledCpu", job->guest == NULL && job->sizing->autosize.parameters != 0);
    dl_json_object_begin(&out, "proven");
    dl_record_put(&op_job_record_proven_table, &job->record, DL_FORM_JOB, &out);
    op_proven_save(job, &out);
    dl_json_object_end(&out);
    op_pins_save(job->images, &out);
    op_sizing_save(job, &out);
    op_owned_save(job, &out);
    op_failover_save(job->failover_core, &out);
    if (!is_over) {
        op_planner_save(job->planner, &job->wanted, &out);
    }
    if (!is_over && job->guest != NULL && op_guest_is_paused(job->guest)) {
        struct op_guest pause = *job->guest;
        pause.endpoints = pause.manifest = NULL; /* The relay repeats these. */
        op_guest_put(&pause, &out);
    }
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

void op_saved_load(const struct op_controller *c, struct op_job *job, const cJSON *status)
{
    struct dl_err err;
    const char *text = dl_json_text(status, "controllerState", NULL);
    if (text != NULL && dl_json_parse(text, strlen(text), &job->inherited, &err) != DL_OK) {
        dl_warn("status.controllerState ignored job=%s error=\"%s\"", job->key, err.text);
    }
    const cJSON *saved = job->inherited, *proven = dl_json_member(saved, "proven");
    struct op_for_job *lasting = &job->record.job;
    dl_record_parse(&op_job_record_table, saved, &job->record);
    dl_record_parse(&op_job_record_proven_table, proven, &job->record);
    lasting->shards = DL_MIN(lasting->shards, (uint32_t)DL_SPEC_SHARDS_MAX);
    lasting->fragments = DL_MIN(lasting->fragments, (uint32_t)DL_SPEC_FRAGMENTS_MAX);
    lasting->learners_max =
        DL_MIN(DL_MAX(lasting->learners_max, DL_LEARNERS_MAX_PRESET), (uint32_t)DL_SPEC_LEARNERS_MAX);
    if (!job->life->has_phase) {
        lasting->chooses_shards = c->options.render.caps.memory_bytes > 0;
        lasting->setup.stage = OP_SETUP_OPEN;
    }
    op_proven_init(job, proven);
    op_pins_restore(job->images, saved);
    op_sizing_restore(c, job, saved);
    op_owned_restore(job, saved);
    op_failover_restore(job->failover_core, saved, job->life->reported_rounds);
}

void op_saved_complete(struct op_job *job)
{
    if (dl_json_member(job->inherited, "tokenBudget") == NULL) {
        job->record.job.trained_budget = job->budget;
    }
    if (job->life->is_settled && job->generation == job->life->ended_generation) {
        job->record.attempt.ended_digest = job->spec_digest;
    }
}

void op_saved_load_planner(struct op_job *job)
{
    DL_AUTO_JSON cJSON *saved = dl_take(job->inherited);
    if (saved != NULL) {
        op_planner_restore(job->planner, &job->wanted, saved);
    }
    if (saved != NULL && job->guest != NULL) {
        op_guest_read(job->guest, saved);
    }
}
