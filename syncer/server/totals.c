/* The job's counters on their way between core and store: what is committed with a round, what a restarted process goes
 * on from, and what is saved at the end. */
#include "syncer/server/totals.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "syncer/server/fragments.h"

bool sy_totals_open(struct sy_server *server)
{
    server->totals->saved = calloc(server->members_max, sizeof *server->totals->saved);
    return server->totals->saved != NULL;
}

void sy_totals_close(struct sy_server *server)
{
    free(server->totals->saved);
}

void sy_totals_on_submit(struct sy_server *server, const struct sy_task *task)
{
    const struct sy_participant *merged = NULL;
    uint32_t count = sy_core_participants(server->core, server->fragments->held[task->local].fragment, &merged);
    for (uint32_t i = 0; i < count; i++) {
        server->totals->token_sum += merged[i].merged_tokens;
        server->totals->pending_tokens[task->local] += merged[i].counted_tokens;
    }
    server->totals->pending_rounds += task->seed ? 0 : 1;
    for (uint32_t i = 0; i < task->input_count; i++) {
        server->totals->saved[task->inputs[i].member].pending += task->seed ? 0 : 1;
    }
}

void sy_totals_on_commit(struct sy_server *server, const struct sy_task *task)
{
    server->totals->pending_tokens[task->local] = 0;
    server->totals->pending_rounds -= task->seed ? 0 : 1;
    for (uint32_t i = 0; i < task->input_count; i++) {
        server->totals->saved[task->inputs[i].member].pending -= task->seed ? 0 : 1;
    }
}

void sy_totals_on_checkpoints(struct sy_server *server, const struct sy_evidence *evidence, uint64_t last_id)
{
    server->totals->evidence = *evidence;
    server->totals->last_checkpoint = last_id;
}

static struct sy_store_evaluation of_wire(bool known, const struct dl_wire_evaluation *from)
{
    return (struct sy_store_evaluation){
        .known = known, .loss = from->loss, .tokens = from->tokens, .round = from->round, .hash = from->parameter_hash};
}

static struct dl_wire_evaluation to_wire(const struct sy_store_evaluation *from)
{
    return (struct dl_wire_evaluation){
        .loss = from->loss, .tokens = from->tokens, .round = from->round, .parameter_hash = from->hash};
}

void sy_server_totals(const struct sy_server *server, struct sy_store_totals *out)
{
    struct sy_core_totals totals;
    struct sy_core_view view;
    assert(server->fragments->count > 0);
    sy_core_view(server->core, server->now_ns, &view);
    sy_core_get_totals(server->core, &totals);
    *out = (struct sy_store_totals){
        .next_round = totals.next_round,
        .rounds_merged = totals.rounds_merged + server->totals->pending_rounds,
        .tokens = totals.tokens,
        .tokens_surplus = totals.tokens_surplus,
        .tokens_trained = totals.tokens_trained,
        .has_fragment_tokens = 1,
        .tokens_merged = server->totals->token_sum / server->fragments->count,
        .tokens_merged_sum = server->totals->token_sum,
        .next_admission = totals.next_admission,
        .step = totals.step,
        .joins = totals.joins,
        .refusals = totals.refusals,
        .learners_wanted = view.wanted,
        .warmup_steps = totals.warmup_steps,
        .job_steps = totals.job_steps,
        .stage = totals.stage,
        .divergence = totals.divergence,
        .evidence = server->totals->evidence,
        .last_checkpoint = server->totals->last_checkpoint,
        .warmup_over = view.is_warm ? 1 : 0,
        .learners_written = server->spec->learners.replicas,
        .busy_ns = totals.busy_ns,
        .possible_ns = totals.possible_ns,
        .first_evaluation = of_wire(totals.evaluated, &totals.first_evaluation),
        .last_evaluation = of_wire(totals.evaluated, &totals.last_evaluation),
    };
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        out->fragment_tokens[i] = totals.fragment_tokens[i] + server->totals->pending_tokens[i];
    }
    _Static_assert(sizeof out->leaves == sizeof totals.leaves, "every way to leave has its counter");
    memcpy(out->leaves, totals.leaves, sizeof out->leaves);
    memcpy(out->verdicts, totals.verdicts, sizeof out->verdicts);
}

static bool has_changed(const struct sy_saved_member *saved, const struct sy_core_incarnation *now)
{
    return saved->born != now->born || saved->admission != now->admission || saved->tokens != now->tokens ||
           saved->step != now->step || saved->merged != now->pushes_merged || saved->has_left != now->has_left;
}

static struct sy_store_member member_of(const struct sy_core_incarnation *from)
{
    struct sy_store_member member = {.nonce = from->nonce,
                                     .learner = from->learner,
                                     .born = from->born,
                                     .admission = from->admission,
                                     .step = from->step,
                                     .tokens = from->tokens,
                                     .pushes_merged = from->pushes_merged,
                                     .has_left = from->has_left};
    memcpy(member.uid, from->uid, sizeof member.uid);
    return member;
}

uint32_t sy_server_present_members(const struct sy_server *server, struct sy_store_member **out)
{
    uint32_t count = 0;
    *out = calloc(server->members_max, sizeof **out);
    for (uint32_t m = 0; *out != NULL && m < server->members_max; m++) {
        struct sy_core_incarnation now;
        if (sy_core_incarnation(server->core, m, &now) && !now.has_left) {
            (*out)[count++] = member_of(&now);
        }
    }
    return count;
}

uint32_t sy_server_changed_members(struct sy_server *server, struct sy_store_member **out)
{
    struct sy_store_member *members = calloc(server->members_max, sizeof *members);
    uint32_t count = 0;
    *out = members;
    for (uint32_t m = 0; members != NULL && m < server->members_max; m++) {
        struct sy_saved_member *saved = &server->totals->saved[m];
        struct sy_core_incarnation now;
        if (!sy_core_incarnation(server->core, m, &now)) {
            continue;
        }
        now.pushes_merged += saved->pending;
        if (!has_changed(saved, &now)) {
            continue;
        }
        members[count++] = member_of(&now);
        *saved = (struct sy_saved_member){.born = now.born,
                                          .admission = now.admission,
                                          .tokens = now.tokens,
                                          .step = now.step,
                                          .merged = now.pushes_merged,
                                          .pending = saved->pending,
                                          .has_left = now.has_left};
    }
    return count;
}

static enum dl_rc restore_members(struct sy_server *server, struct dl_err *err)
{
    DL_AUTO_FREE struct sy_store_member *members = calloc(server->members_max, sizeof *members);
    if (members == NULL) {
        return dl_err_set(err, DL_ENOMEM, "restoring members: no memory");
    }
    uint32_t count = 0;
    enum dl_rc rc = sy_store_members(server->store, members, server->members_max, &count, err);
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        const struct sy_store_member *from = &members[i];
        struct sy_core_incarnation incarnation = {.learner = from->learner,
                                                  .nonce = from->nonce,
                                                  .born = from->born,
                                                  .admission = from->admission,
                                                  .step = from->step,
                                                  .tokens = from->tokens,
                                                  .pushes_merged = from->pushes_merged,
                                                  .has_left = from->has_left};
        memcpy(incarnation.uid, from->uid, sizeof incarnation.uid);
        sy_core_restore_incarnation(server->core, &incarnation);
    }
    return rc;
}

enum dl_rc sy_server_restore_totals(struct sy_server *server, struct dl_err *err)
{
    struct sy_store_totals totals;
    sy_store_get_totals(server->store, &totals);
    struct sy_core_totals core = {
        .next_round = totals.next_round,
        .next_admission = totals.next_admission,
        .rounds_merged = totals.rounds_merged,
        .tokens = totals.tokens,
        .tokens_surplus = totals.tokens_surplus,
        .tokens_trained = totals.tokens_trained,
        .has_fragment_tokens = totals.has_fragment_tokens != 0,
        .tokens_merged = DL_MAX(totals.tokens_merged_sum, totals.tokens_merged * server->fragments->count),
        .step = totals.step,
        .joins = totals.joins,
        .refusals = totals.refusals,
        .busy_ns = totals.busy_ns,
        .possible_ns = totals.possible_ns,
        .warmup_steps = (uint32_t)totals.warmup_steps,
        .job_steps = totals.job_steps,
        .stage = totals.stage <= DL_STAGE_FINE_TUNING ? (enum dl_stage)totals.stage : DL_STAGE_AUTO,
        .divergence = totals.divergence,
        .away_ns = totals.wall_ns > 0 ? dl_wall_ns() - totals.wall_ns : 0,
        .evaluated = totals.first_evaluation.known,
        .first_evaluation = to_wire(&totals.first_evaluation),
        .last_evaluation = to_wire(&totals.last_evaluation),
    };
    memcpy(core.fragment_tokens, totals.fragment_tokens, sizeof core.fragment_tokens);
    memcpy(core.leaves, totals.leaves, sizeof core.leaves);
    memcpy(core.verdicts, totals.verdicts, sizeof core.verdicts);
    sy_core_restore_totals(server->core, &core);
    if (totals.learners_written == server->spec->learners.replicas) {
        sy_core_restore_scale(server->core, (uint32_t)totals.learners_wanted);
    }
    if (totals.warmup_over != 0) {
        sy_core_restore_warm(server->core);
    }
    server->totals->token_sum = core.tokens_merged;
    return restore_members(server, err);
}

/* Saves only when no round is in the pipeline, since the core has not counted such a round yet. */
void sy_server_save(struct sy_server *server)
{
    bool is_busy = server->store == NULL || server->fatal.rc != DL_OK;
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        is_busy = is_busy || server->fragments->held[i].busy;
    }
    if (is_busy) {
        return;
    }
    struct sy_store_totals totals;
    struct sy_store_member *members = NULL;
    struct dl_err err;
    sy_server_totals(server, &totals);
    uint32_t count = sy_server_changed_members(server, &members);
    if (sy_store_save(server->store, &totals, members, count, &err) != DL_OK) {
        dl_warn("the last counters are not saved: a restart goes on from those of the last round error=\"%s\"",
                err.text);
    }
    free(members);
}
