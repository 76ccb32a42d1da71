/* Carries a job's in-memory state across operator restarts, as JSON text in status.controllerState. It is written
 * with the rest of the status, so it costs no request of its own and may be a few seconds old. */
#include "operator/controller/saved.h"

#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/ends.h"
#include "operator/controller/life.h"
#include "operator/controller/owned.h"
#include "operator/controller/progress.h"
#include "operator/controller/proven.h"
#include "operator/controller/setup.h"
#include "operator/controller/sizing.h"
#include "operator/controller/syncers.h"
#include "operator/controller/token.h"

static void put_lasting(const struct op_job *job, struct dl_json_out *out)
{
    dl_json_put_bool(out, "failoverByDefault", job->life->fails_over_by_default);
    dl_json_put_bool(out, "rollsByDefault", job->life->rolls_by_default);
    op_failover_save(job->failover_core, out);
    op_outage_save(&job->syncers->outage, out);
    op_owned_save(job, out);
    op_sizing_save(job, out);
    op_setup_save(job, out);
    op_proven_save(job, out);
    dl_json_put_u64(out, "tokenBudget", job->life->trained_budget.tokens);
    dl_json_put_u64(out, "roundBudget", job->life->trained_budget.rounds);
}

char *op_saved_write_end(const struct op_job *job)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    put_lasting(job, &out);
    dl_json_put_u64(&out, "endedSpec", job->life->ended_digest);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

void op_saved_load_lasting(const struct op_controller *c, struct op_job *job)
{
    struct dl_err ignored;
    cJSON *saved = NULL;
    if (job->life->saved_state != NULL) {
        (void)!dl_json_parse(job->life->saved_state, strlen(job->life->saved_state), &saved, &ignored);
    }
    op_life_restore(job, saved);
    op_sizing_restore(c, job, saved);
    op_failover_restore(job->failover_core, saved, job->life->reported_rounds);
    op_owned_restore(job, saved);
    op_syncers_restore(job, saved);
    cJSON_Delete(saved);
}

char *op_saved_write(const struct op_job *job)
{
    if (job->planner == NULL) { /* The spec has been invalid since this process started. */
        return job->life->saved_state != NULL ? strdup(job->life->saved_state) : NULL;
    }
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    op_planner_save(job->planner, &job->wanted, &out);
    put_lasting(job, &out);
    dl_json_put_u64(&out, "triedEdit", job->life->tried_edit);
    dl_json_put_u64(&out, "parameters", job->sizing->parameters);
    if (op_progress_failure(job)[0] != 0) {
        dl_json_put_text(&out, "syncerError", op_progress_failure(job));
    }
    dl_json_put_text(&out, "keyId", job->token->key_id);
    dl_json_put_u64(&out, "limitRange", job->sizing->syncer_violations);
    if (job->guest != NULL && op_guest_is_paused(job->guest)) {
        struct op_guest pause = *job->guest;
        pause.endpoints = pause.manifest = NULL; /* The relay repeats these. */
        op_guest_put(&pause, &out);
    }
    op_ends_save(job, &out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

void op_saved_load(struct op_job *job)
{
    DL_AUTO_FREE char *text = op_life_take_saved(job);
    if (text == NULL) {
        return;
    }
    struct dl_err err;
    cJSON *saved = NULL;
    if (dl_json_parse(text, strlen(text), &saved, &err) != DL_OK) {
        dl_warn("status.controllerState ignored job=%s error=\"%s\"", job->key, err.text);
        return;
    }
    op_planner_restore(job->planner, &job->wanted, saved);
    op_progress_restore(job, saved);
    op_token_restore(job, saved);
    op_sizing_restore_violations(job, saved);
    if (job->guest != NULL) {
        op_guest_read(job->guest, saved);
    }
    op_ends_restore(job, saved);
    cJSON_Delete(saved);
}
