/* Carries a job's in-memory state across operator restarts, as JSON text in status.controllerState. It is written
 * with the rest of the status, so it costs no request of its own and may be a few seconds old. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/internal.h"

static void put_lasting(const struct op_job *job, struct dl_json_out *out)
{
    dl_json_put_bool(out, "failoverByDefault", job->failover.is_default);
    op_failover_save(job->failover.core, out);
    dl_json_put_bool(out, "sizing", job->sizing.is_enabled);
    dl_json_put_u64(out, "sizedFor", job->sizing.parameters);
    dl_json_put_u64(out, "volumeGi", job->sizing.volume_gib);
    dl_json_put_u64(out, "tokenBudget", job->trained_budget.tokens);
    dl_json_put_u64(out, "roundBudget", job->trained_budget.rounds);
}

char *op_saved_write_end(const struct op_job *job)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    put_lasting(job, &out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

void op_saved_load_lasting(struct op_job *job)
{
    struct dl_err ignored;
    cJSON *saved = NULL;
    if (job->saved_state != NULL) {
        (void)!dl_json_parse(job->saved_state, strlen(job->saved_state), &saved, &ignored);
    }
    job->trained_budget = (struct op_budget){.tokens = dl_json_u64(saved, "tokenBudget", job->budget.tokens),
                                             .rounds = dl_json_u64(saved, "roundBudget", job->budget.rounds)};
    job->sizing.is_enabled = dl_json_bool(saved, "sizing", !job->has_phase);
    job->sizing.parameters = dl_json_u64(saved, "sizedFor", 0);
    job->sizing.volume_gib = dl_json_u64(saved, "volumeGi", 0);
    job->failover.is_default = dl_json_bool(saved, "failoverByDefault", !job->has_phase);
    op_failover_restore(job->failover.core, saved, job->failover.reported_rounds);
    cJSON_Delete(saved);
}

char *op_saved_write(const struct op_job *job)
{
    if (job->planner == NULL) { /* The spec has been invalid since this process started. */
        return job->saved_state != NULL ? strdup(job->saved_state) : NULL;
    }
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    op_planner_save(job->planner, &job->wanted, &out);
    put_lasting(job, &out);
    dl_json_put_u64(&out, "parameters", job->parameters);
    dl_json_put_text(&out, "keyId", job->key_id);
    dl_json_put_u64(&out, "limitRange", job->syncer_violations);
    for (int owned = OP_OWNED_PUBLIC; owned < OP_OWNED_COUNT; owned++) {
        if ((job->expose.existing & 1u << owned) != 0) {
            dl_json_put_bool(&out, op_owned_kinds[owned].kind, true);
        }
    }
    if (job->guest != NULL && op_guest_is_paused(job->guest)) {
        struct op_guest pause = *job->guest;
        pause.endpoints = pause.manifest = NULL; /* The relay repeats these. */
        op_guest_put(&pause, &out);
    }
    if (job->last_words[0] != 0) {
        dl_json_put_text(&out, "lastError", job->last_words);
        dl_json_put_bool(&out, "lastErrorIsFinal", job->is_last_word_final);
    }
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

void op_saved_load(struct op_job *job)
{
    DL_AUTO_FREE char *text = job->saved_state;
    job->saved_state = NULL;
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
    job->view.parameters = dl_json_u64(saved, "parameters", 0); /* A syncer that runs out of memory cannot tell us. */
    snprintf(job->key_id, sizeof job->key_id, "%s", dl_json_text(saved, "keyId", ""));
    job->syncer_violations = dl_json_u32(saved, "limitRange", 0);
    for (int owned = OP_OWNED_PUBLIC; owned < OP_OWNED_COUNT; owned++) {
        job->expose.existing |= dl_json_bool(saved, op_owned_kinds[owned].kind, false) ? 1u << owned : 0;
    }
    if (job->guest != NULL) {
        op_guest_read(job->guest, saved);
    }
    snprintf(job->last_words, sizeof job->last_words, "%s", dl_json_text(saved, "lastError", ""));
    job->is_last_word_final = dl_json_bool(saved, "lastErrorIsFinal", false);
    cJSON_Delete(saved);
}
