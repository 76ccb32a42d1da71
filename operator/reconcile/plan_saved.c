/* Saves and restores the part of the planner's memory that pods do not show: scavenged and lent counts, crash counts,
 * backoff, suspect nodes, excluded sizes, trials and the decision to end. Pools and enums are stored by name, because
 * the next reader may be another version of the operator, or see an edited spec. */
#include <string.h>

#include "common/mem.h"
#include "common/text/record.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_nodes.h"
#include "operator/reconcile/plan_slot.h"

#define SAVED_SLOTS_MAX 128 /* Per kind. Further instances get a new crash budget after a restart. */

/* clang-format off */
#define OPTIONAL .optional = DL_FORM_BOTH

#define DL_RECORD struct op_slot
static const struct dl_record_field slot_record = DL_TABLE(
    DL_VALUE("crashes", backoff.crashes), DL_VALUE("shortLives", backoff.short_lives),
    DL_VALUE("withdrawals", gang.withdrawals), DL_VALUE("nextStart", backoff.next_start_ns),
    DL_VALUE("failedStarts", backoff.failed_starts), DL_VALUE("failures", backoff.failures),
    DL_VALUE("failed", backoff.failed_ns), DL_VALUE("updated", trial.is_updated, OPTIONAL),
    DL_VALUE("banned", trial.is_banned, OPTIONAL), DL_VALUE("startErrors", trial.start_errors, OPTIONAL));
#undef DL_RECORD

#define DL_RECORD struct op_trials
static const struct dl_record_field trials_record = DL_TABLE(
    DL_VALUE("edit", edit), DL_VALUE("acceptance", acceptance, OPTIONAL), DL_VALUE("accepted", is_accepted, OPTIONAL),
    DL_VALUE("startsAll", starts_all, OPTIONAL), DL_VALUE("recalls", recalls, OPTIONAL), DL_VALUE("reservedUntil", reserved_until_ns, OPTIONAL),
    DL_TYPED("halt", halt.cause, ENUM, .names = op_halt_names, OPTIONAL), DL_VALUE("learner", halt.learner, OPTIONAL),
    DL_VALUE("loss", halt.loss, OPTIONAL), DL_VALUE("othersLoss", halt.others_loss, OPTIONAL));
#undef DL_RECORD

#define DL_RECORD struct op_baseline
static const struct dl_record_field baseline_record = DL_TABLE(
    DL_VALUE("hasEarlier", has_loss, OPTIONAL), DL_VALUE("earlierLoss", loss, OPTIONAL),
    DL_VALUE("earlierLimit", loss_limit, OPTIONAL), DL_VALUE("refusedShare", refused_share, OPTIONAL));
#undef DL_RECORD

#define DL_RECORD struct op_scavenging
static const struct dl_record_field scavenging_record = DL_TABLE(
    DL_VALUE("extra", extra), DL_VALUE("grown", grown_ns), DL_VALUE("failures", failures),
    DL_VALUE("lastFailed", last_failed), DL_VALUE("backoffUntil", backoff_until_ns), DL_VALUE("step", step),
    DL_VALUE("probeGoal", probe_goal, OPTIONAL), DL_VALUE("trained", has_trained, OPTIONAL));
#undef DL_RECORD

#define DL_RECORD struct op_size_record
static const struct dl_record_field size_record = DL_TABLE(
    DL_VALUE("proven", proven), DL_VALUE("excluded", excluded), DL_VALUE("exclusions", exclusions),
    DL_VALUE("until", until_ns));
#undef DL_RECORD

static const char *const script_states[] = {"open", "finished", "failed", "stopped", NULL};
#define DL_RECORD struct op_script
static const struct dl_record_field script_record = DL_TABLE(
    DL_TYPED("state", state, ENUM, .names = script_states), DL_VALUE("main", main), DL_VALUE("canRejoin", can_rejoin),
    DL_VALUE("restarts", restarts), DL_VALUE("restarted", restarted_ns));
#undef DL_RECORD
/* clang-format on */

/* A renamed pool looks like a new one. Unless it inherits the count, all its scavenged learners are stopped at once. */
static void pass_on_scavenged(struct op_planner *planner, const struct op_wanted *wanted, uint32_t extra)
{
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (wanted->pools[i].scavenges && !planner->scavenging[i].has_grown) {
            planner->scavenging[i].extra += extra;
            return;
        }
    }
}

void op_planner_follow_pools(struct op_planner *planner, const struct op_wanted *wanted)
{
    bool is_same = true;
    for (uint32_t i = 0; i < DL_SPEC_POOLS_MAX; i++) {
        is_same = is_same && strcmp(planner->pool_names[i], i < wanted->pool_count ? wanted->pools[i].name : "") == 0;
    }
    if (is_same) {
        return;
    }
    const struct op_planner before = *planner;
    uint32_t orphans = 0;
    memset(planner->pool_names, 0, sizeof planner->pool_names);
    memset(planner->scavenging, 0, sizeof planner->scavenging);
    memset(planner->fallbacks, 0, sizeof planner->fallbacks);
    memset(planner->size_records, 0, sizeof planner->size_records);
    memset(planner->rollout.goals, 0, sizeof planner->rollout.goals);
    planner->rollout.leaver = (struct op_leaver){0};
    memset(planner->baselines, 0, DL_SPEC_POOLS_MAX * sizeof *planner->baselines);
    memset(planner->trials.stages, 0, sizeof planner->trials.stages);
    memset(planner->trials.pools, 0, sizeof planner->trials.pools);
    for (uint32_t from = 0; from < DL_SPEC_POOLS_MAX; from++) {
        uint32_t to = op_wanted_pool_index(wanted, before.pool_names[from]);
        if (to != OP_POOL_NONE) {
            planner->scavenging[to] = before.scavenging[from];
            planner->baselines[to] = before.baselines[from];
            planner->fallbacks[to] = before.fallbacks[from];
            planner->size_records[to] = before.size_records[from];
            planner->rollout.goals[to] = before.rollout.goals[from];
        } else {
            orphans += before.scavenging[from].extra;
        }
    }
    pass_on_scavenged(planner, wanted, orphans);
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        memcpy(planner->pool_names[i], wanted->pools[i].name, sizeof planner->pool_names[i]);
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (slot->life.pool != OP_POOL_NONE) {
            op_slot_assign(slot, op_wanted_pool_index(wanted, before.pool_names[slot->life.pool]));
        }
    }
}

static bool has_history(const struct op_slot *slot)
{
    return slot->backoff.crashes > 0 || slot->backoff.failures > 0 || slot->gang.withdrawals > 0 ||
           op_slot_is(slot, OP_SLOT_GIVEN_UP);
}

static void save_slots(const struct op_slot *slots, uint32_t count, enum op_kind kind, const struct op_wanted *wanted,
                       struct dl_json_out *out)
{
    dl_json_array_begin(out, op_kind_name(kind));
    for (uint32_t i = 0, saved = 0; i < count && saved < SAVED_SLOTS_MAX; i++) {
        const struct op_slot *slot = &slots[i];
        if (!op_slot_is_kept(slot) || !has_history(slot)) {
            continue;
        }
        saved++;
        dl_json_object_begin(out, NULL);
        dl_json_put_u64(out, "id", slot->id);
        dl_json_put_text(out, "pool", slot->life.pool < wanted->pool_count ? wanted->pools[slot->life.pool].name : "");
        dl_record_put(&slot_record, slot, DL_FORM_JOB, out);
        if (op_slot_is(slot, OP_SLOT_GIVEN_UP)) {
            dl_json_put_text(out, "givenUp", op_reason_name(slot->life.reason));
        }
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static void save_scavenging(const struct op_planner *planner, const struct op_wanted *wanted, struct dl_json_out *out)
{
    dl_json_object_begin(out, "scavenging");
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (wanted->pools[i].scavenges) {
            dl_record_put_object(&scavenging_record, wanted->pools[i].name, &planner->scavenging[i], DL_FORM_JOB, out);
        }
    }
    dl_json_object_end(out);
    dl_json_object_begin(out, "lent");
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (planner->fallbacks[i].lent > 0) {
            dl_json_put_u64(out, wanted->pools[i].name, planner->fallbacks[i].lent);
        }
    }
    dl_json_object_end(out);
}

static void save_sizes(const struct op_planner *planner, const struct op_wanted *wanted, struct dl_json_out *out)
{
    dl_json_object_begin(out, "sizes");
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        const struct op_size_record *record = &planner->size_records[i];
        if (record->proven != 0 || record->exclusions != 0) {
            dl_record_put_object(&size_record, wanted->pools[i].name, record, DL_FORM_JOB, out);
        }
    }
    dl_json_object_end(out);
}

static void save_rollout(const struct op_planner *planner, const struct op_wanted *wanted, struct dl_json_out *out)
{
    dl_json_object_begin(out, "rollout");
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (planner->rollout.goals[i] > 0) {
            dl_json_put_u64(out, wanted->pools[i].name, planner->rollout.goals[i]);
        }
    }
    dl_json_object_end(out);
    dl_json_put_u64(out, "rolloutGoal", planner->rollout.job_goal);
    dl_json_object_begin(out, "trials");
    dl_record_put(&trials_record, &planner->trials, DL_FORM_JOB, out);
    dl_record_put(&baseline_record, &planner->baselines[OP_POOL_NONE], DL_FORM_JOB, out);
    dl_json_object_end(out);
    dl_json_object_begin(out, "baselines");
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        dl_record_put_object(&baseline_record, wanted->pools[i].name, &planner->baselines[i], DL_FORM_JOB, out);
    }
    dl_json_object_end(out);
    dl_json_object_begin(out, "passed");
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (wanted->pools[i].trial.has_passed) {
            dl_json_put_bool(out, wanted->pools[i].name, true);
        }
    }
    dl_json_object_end(out);
}

static void save_unfinished(const struct op_planner *planner, struct dl_json_out *out)
{
    dl_json_array_begin(out, "unfinishedScripts");
    for (uint32_t i = 0, saved = 0; i <= planner->learner_count && saved < SAVED_SLOTS_MAX; i++) {
        const struct op_slot *slot = i == 0 ? &planner->evaluator : &planner->learners[i - 1];
        if (slot->unfinished != OP_UNFINISHED_NOT) {
            saved++;
            dl_json_object_begin(out, NULL);
            dl_json_put_bool(out, "evaluator", slot->kind == OP_EVALUATOR);
            dl_json_put_bool(out, "late", slot->unfinished == OP_UNFINISHED_LATE);
            dl_json_put_u64(out, "id", slot->id);
            dl_json_object_end(out);
        }
    }
    dl_json_array_end(out);
}

void op_planner_save(const struct op_planner *planner, const struct op_wanted *wanted, struct dl_json_out *out)
{
    dl_json_put_u64(out, "spec", planner->generation);
    dl_json_put_bool(out, "hadSyncers", planner->had_syncers);
    dl_json_put_bool(out, "hadRemote", planner->ending.had_remote);
    dl_json_put_bool(out, "hadKeeper", planner->naming.had_keeper);
    dl_json_put_bool(out, "suspended", planner->is_suspended);
    if (planner->upload.is_over) {
        dl_json_put_bool(out, "uploadMissed", planner->upload.is_missed);
    }
    save_scavenging(planner, wanted, out);
    save_sizes(planner, wanted, out);
    save_rollout(planner, wanted, out);
    save_slots(planner->syncers, planner->syncer_count, OP_SYNCER, wanted, out);
    save_slots(planner->learners, planner->learner_count, OP_LEARNER, wanted, out);
    save_slots(&planner->evaluator, 1, OP_EVALUATOR, wanted, out);
    dl_json_object_begin(out, "nodes");
    for (uint32_t i = 0; i < planner->suspect_count; i++) {
        dl_json_object_begin(out, planner->suspects[i].name);
        dl_json_put_u64(out, "crashes", planner->suspects[i].crashes);
        dl_json_put_i64(out, "lastCrash", planner->suspects[i].last_crash_ns);
        dl_json_object_end(out);
    }
    dl_json_object_end(out);
    save_unfinished(planner, out);
    dl_json_put_u64(out, "mainLearner", planner->waiting.main);
    if (planner->waiting.since_ns != 0) {
        dl_json_put_i64(out, "waitingSince", planner->waiting.since_ns);
    }
    if (planner->ending.is_ending) {
        dl_json_object_begin(out, "ending");
        dl_json_put_text(out, "outcome", op_job_phase_name(planner->ending.outcome));
        dl_json_put_text(out, "reason", op_reason_name(planner->ending.reason));
        dl_json_put_i64(out, "since", planner->ending.since_ns);
        dl_json_put_bool(out, "askSyncers", planner->ending.ask_syncers);
        dl_json_put_bool(out, "atOnce", planner->ending.at_once);
        dl_json_put_u64(out, "missedBy", planner->ending.missed_by);
        dl_record_put_object(&script_record, "script", &planner->script, DL_FORM_JOB, out);
        dl_json_object_end(out);
    }
}

static enum op_reason read_reason(const cJSON *object, const char *key)
{
    for (int i = 0; i < OP_REASON_COUNT; i++) {
        if (strcmp(dl_json_text(object, key, ""), op_reason_name((enum op_reason)i)) == 0) {
            return (enum op_reason)i;
        }
    }
    return OP_REASON_NONE;
}

static void restore_slots(struct op_planner *planner, const struct op_wanted *wanted, enum op_kind kind,
                          const cJSON *saved)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, cJSON_GetObjectItemCaseSensitive(saved, op_kind_name(kind)))
    {
        struct op_slot *slot = op_planner_slot(planner, kind, dl_json_u32(item, "id", UINT32_MAX));
        if (slot == NULL) {
            continue;
        }
        op_slot_move(slot, OP_SLOT_WANTED, OP_REASON_REPLACEMENT);
        op_slot_assign(slot, kind == OP_LEARNER ? op_wanted_pool_index(wanted, dl_json_text(item, "pool", "")) : 0);
        dl_record_parse(&slot_record, item, slot);
        enum op_reason reason = read_reason(item, "givenUp");
        if (reason != OP_REASON_NONE) {
            op_slot_move(slot, OP_SLOT_GIVEN_UP, reason);
        }
    }
}

static void restore_unfinished(struct op_planner *planner, const cJSON *item)
{
    enum op_kind kind = dl_json_bool(item, "evaluator", false) ? OP_EVALUATOR : OP_LEARNER;
    struct op_slot *slot = item != NULL ? op_planner_slot(planner, kind, dl_json_u32(item, "id", 0)) : NULL;
    if (slot != NULL) {
        slot->unfinished = dl_json_bool(item, "late", false) ? OP_UNFINISHED_LATE : OP_UNFINISHED_FAILED;
    }
}

static void restore_ending(struct op_planner *planner, const cJSON *ending)
{
    static const enum op_job_phase outcomes[] = {OP_JOB_SUCCEEDED, OP_JOB_STOPPED, OP_JOB_FAILED};
    for (size_t i = 0; i < DL_COUNT_OF(outcomes); i++) {
        if (strcmp(dl_json_text(ending, "outcome", ""), op_job_phase_name(outcomes[i])) == 0) {
            op_planner_end(planner, outcomes[i], read_reason(ending, "reason"));
            planner->ending.since_ns = dl_json_ns(ending, "since");
            planner->ending.ask_syncers = dl_json_bool(ending, "askSyncers", false);
            planner->ending.at_once = dl_json_bool(ending, "atOnce", false);
            planner->ending.missed_by = dl_json_u64(ending, "missedBy", 0);
            planner->script.state = OP_SCRIPT_FINISHED; /* Operators up to 0.8.0 did not follow it. */
            if (cJSON_HasObjectItem(ending, "script")) {
                dl_record_parse(&script_record, dl_json_member(ending, "script"), &planner->script);
            }
        }
    }
}

/* Operators up to 0.6.0 have one verdict for all edited pools. It counts for a pool that has none of its own. */
static void restore_shared_trial(struct op_planner *planner, uint32_t pool, bool has_passed)
{
    struct op_trials *trials = &planner->trials;
    bool has_merged = has_passed || trials->halt.cause == OP_HALT_LOSS;
    trials->pools[pool] = (struct op_pool_trial){.has_passed = has_passed,
                                                 .is_accepted = trials->is_accepted,
                                                 .halt = trials->halt,
                                                 .work = has_merged ? OP_WORK_MERGED : OP_WORK_NONE};
}

void op_planner_restore(struct op_planner *planner, const struct op_wanted *wanted, const cJSON *saved)
{
    const cJSON *pools = dl_json_member(saved, "scavenging"), *sizes = dl_json_member(saved, "sizes"), *node;
    op_planner_follow_pools(planner, wanted);
    planner->generation = dl_json_u64(saved, "spec", 0);
    planner->had_syncers = dl_json_bool(saved, "hadSyncers", false);
    planner->ending.had_remote = dl_json_bool(saved, "hadRemote", false);
    planner->naming.had_keeper = dl_json_bool(saved, "hadKeeper", false);
    planner->is_suspended = dl_json_bool(saved, "suspended", false);
    planner->upload.is_over = cJSON_HasObjectItem(saved, "uploadMissed");
    planner->upload.is_missed = dl_json_bool(saved, "uploadMissed", false);
    planner->rollout.job_goal = dl_json_u32(saved, "rolloutGoal", 0);
    dl_record_parse(&trials_record, dl_json_member(saved, "trials"), &planner->trials);
    dl_record_parse(&baseline_record, dl_json_member(saved, "trials"), &planner->baselines[OP_POOL_NONE]);
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        restore_shared_trial(planner, i, dl_json_bool(dl_json_member(saved, "passed"), wanted->pools[i].name, false));
        dl_record_parse(&scavenging_record, dl_json_member(pools, wanted->pools[i].name), &planner->scavenging[i]);
        planner->scavenging[i].has_grown = planner->scavenging[i].grown_ns != 0;
        planner->scavenging[i].step = DL_MIN(planner->scavenging[i].step, (uint32_t)DL_SPEC_LEARNERS_MAX);
        uint32_t lent = dl_json_u32(dl_json_member(saved, "lent"), wanted->pools[i].name, 0);
        planner->fallbacks[i].lent = DL_MIN(lent, wanted->pools[i].fallback_max);
        planner->rollout.goals[i] = dl_json_u32(dl_json_member(saved, "rollout"), wanted->pools[i].name, 0);
        dl_record_parse(&baseline_record, dl_json_member(dl_json_member(saved, "baselines"), wanted->pools[i].name),
                        &planner->baselines[i]);
        dl_record_parse(&size_record, dl_json_member(sizes, wanted->pools[i].name), &planner->size_records[i]);
    }
    op_planner_make_slots(planner, wanted, NULL, 0);
    restore_slots(planner, wanted, OP_SYNCER, saved);
    restore_slots(planner, wanted, OP_LEARNER, saved);
    restore_slots(planner, wanted, OP_EVALUATOR, saved);
    cJSON_ArrayForEach(node, cJSON_GetObjectItemCaseSensitive(saved, "nodes"))
    {
        op_planner_blame_node(planner, node->string, dl_json_u32(node, "crashes", 0), dl_json_ns(node, "lastCrash"));
    }
    restore_unfinished(planner, dl_json_member(saved, "unfinished")); /* Operators up to 0.7.0 save only the first. */
    cJSON_ArrayForEach(node, dl_json_member(saved, "unfinishedScripts"))
    {
        restore_unfinished(planner, node);
    }
    planner->waiting.since_ns = dl_json_ns(saved, "waitingSince");
    planner->waiting.main = dl_json_u32(saved, "mainLearner", 0);
    restore_ending(planner, cJSON_GetObjectItemCaseSensitive(saved, "ending"));
}
