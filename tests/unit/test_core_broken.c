/* Tests what a whole core does with a learner that moves nothing (syncer/core/trust/idleness.h), or pulls the model
 * away (blame.h), and with healthy learners that resemble one. */
#include "common/mem.h"
#include "common/merged_share.h"
#include "common/spec/rule.h"
#include "tests/unit/core_rig.h"

enum { LEARNERS_MAX = 4, FRAGMENTS = 4, INTERVAL = 8, ONSET = 400, END = 1200 };

struct step { /* What a learner does in a step. */
    uint64_t tokens;
    double size; /* The norm of its push, over the root of the push's steps. */
    bool is_frozen[FRAGMENTS];
    float loss;
    double slowness;
};

/* Changes a healthy step. `time` counts steps from the onset on, and is negative before. */
typedef void (*habit_fn)(struct step *step, uint32_t learner, int time);

struct job {
    struct rig *rig;
    uint32_t count, batch; /* Learner 0 has `batch` times the tokens of the others. */
    int time;
    uint32_t member[LEARNERS_MAX];
    double share;      /* Learner 0's in the last merge. */
    double kept;       /* The same of its length. */
    double trimmed;    /* The most of any other learner's push. */
    uint32_t warnings; /* Steps after which the view had one, and lines in the log. */
};

static struct job start(uint32_t count, uint32_t batch)
{
    struct dl_err err;
    struct rig *rig = rig_spec();
    rig->features = DL_FEATURES;
    rig->elements = 10000;
    rig->spec->training.batch_sequences = 1;
    rig->spec->training.model.sequence_length = RIG_STEP_TOKENS;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 100, .is_percent = true};
    rig->spec->learners.replicas = count;
    rig->spec->sync.rule = DL_RULE_DEFAULT;
    const struct sy_core_config config = {.spec = rig->spec, .epoch = 7};
    CU_ASSERT_EQUAL_FATAL(sy_core_new(&config, &rig->core, &err), DL_OK);
    rig_seed(rig, count);
    return (struct job){.rig = rig, .count = count, .batch = batch, .member = {0, 1, 2, 3}};
}

static void report(struct job *job, uint32_t m, const struct step *step)
{
    struct rig *rig = job->rig;
    struct rig_member *own = &rig->members[m];
    own->step++;
    own->tokens += step->tokens;
    struct dl_wire_meta meta = {.step = own->step,
                                .tokens = own->tokens,
                                .loss = step->loss,
                                .step_ns = (uint64_t)(step->slowness * (double)rig->step_ns)};
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        meta.fragments[meta.fragment_count++] =
            (struct dl_wire_fragment){.fragment = p,
                                      .version = own->version[p],
                                      .steps = (uint32_t)(own->step - own->applied_step[p]),
                                      .tokens = own->tokens - own->applied_tokens[p]};
    }
    sy_core_on_meta(rig->core, rig->now_ns, m, &meta);
    rig_event(rig);
    job->warnings += rig_warns(rig, "");
}

static void merge(struct job *job, uint32_t fragment, uint64_t round, const struct step *steps)
{
    struct rig *rig = job->rig;
    for (uint32_t id = 0; id < job->count; id++) {
        uint32_t m = job->member[id];
        double root = sqrt((double)(rig->members[m].step - rig->members[m].applied_step[fragment]));
        double norm = steps[id].is_frozen[fragment] ? 0 : 0.02 * steps[id].size * root;
        CU_ASSERT_EQUAL_FATAL(rig_push(rig, m, fragment, round, norm), DL_VERDICT_ACCEPTED);
        job->warnings += rig_warns(rig, "");
    }
    const struct sy_participant *who;
    CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, fragment, &who), job->count);
    double total = 0;
    for (uint32_t k = 0; k < job->count; k++) {
        total += who[k].weight;
        job->trimmed = k > 0 && job->time > ONSET + 4 * INTERVAL ? fmax(job->trimmed, who[k].trimmed) : job->trimmed;
    }
    CU_ASSERT(total > 0);
    job->share = who[0].weight / total;
    job->kept = 1 - who[0].trimmed;
    rig_commit(rig, fragment);
    for (uint32_t id = 0; id < job->count; id++) {
        rig_apply(rig, job->member[id], fragment);
    }
}

static void train(struct job *job, habit_fn habit, int until)
{
    for (; job->time < until && rig_view(job->rig).phase != SY_ENDED; job->time++) {
        struct step steps[LEARNERS_MAX];
        job->rig->now_ns += job->rig->step_ns;
        for (uint32_t id = 0; id < job->count; id++) {
            steps[id] = (struct step){
                .tokens = (uint64_t)RIG_STEP_TOKENS * (id == 0 ? job->batch : 1), .size = 1, .loss = 2, .slowness = 1};
            habit(&steps[id], id, job->time - ONSET);
            report(job, job->member[id], &steps[id]);
        }
        struct sy_fragment_view view;
        for (uint32_t p = 0; p < FRAGMENTS; p++) {
            if (sy_core_fragment(job->rig->core, p, &view) && view.round_open) {
                merge(job, p, view.open_round, steps);
            }
        }
        char limit[DL_WIRE_TEXT_MAX] = "";
        sy_core_limit_warning(job->rig->core, limit, sizeof limit);
        job->warnings += rig_view(job->rig).warning[0] != 0 || limit[0] != 0;
    }
}

static bool says(const struct job *job, const char *reason, const char *words)
{
    const struct sy_core_view view = rig_view(job->rig);
    return strstr(view.warning, words) != NULL && strcmp(view.degraded != NULL ? view.degraded : "", reason) == 0;
}

static uint64_t reported_tokens(const struct job *job)
{
    uint64_t sum = 0;
    for (uint32_t m = 0; m < RIG_MEMBERS_MAX; m++) {
        sum += job->rig->members[m].tokens;
    }
    return sum;
}

/* Learner 0 gets a new process. */
static void restart(struct job *job)
{
    struct rig *rig = job->rig;
    sy_core_on_leave(rig->core, rig->now_ns, job->member[0], SY_LEAVE_GOODBYE);
    rig_event(rig);
    const struct dl_wire_hello hello = rig_hello_of(rig, 0, 1000 + (uint64_t)job->time);
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &job->member[0]), DL_OK);
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        rig_apply(rig, job->member[0], p);
    }
    rig_meta(rig, job->member[0]);
}

static void restart_syncer(struct job *job, bool is_rollback)
{
    static uint8_t bytes[SY_GUARD_BYTES_MAX];
    struct dl_err err;
    struct rig *rig = job->rig;
    struct sy_core *old = rig->core;
    struct sy_core_totals totals;
    struct sy_core_incarnation process;
    const struct sy_core_config config = {.spec = rig->spec, .epoch = 8};
    uint64_t versions[FRAGMENTS];
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        versions[p] = rig_version(rig, p);
    }
    CU_ASSERT_EQUAL_FATAL(sy_core_new(&config, &rig->core, &err), DL_OK);
    sy_core_get_totals(old, &totals);
    if (is_rollback) {
        totals.divergence = (struct sy_divergence){0};
    }
    sy_core_restore_totals(rig->core, &totals);
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        sy_core_restore_fragment(rig->core, p, versions[p], totals.next_round - 1);
    }
    for (uint32_t m = 0; m < job->count && sy_core_incarnation(old, m, &process); m++) {
        sy_core_restore_incarnation(rig->core, &process);
    }
    CU_ASSERT(
        sy_core_restore_guard(rig->core, SY_GUARD_LEARNERS, bytes, sy_core_guard_save(old, SY_GUARD_LEARNERS, bytes)));
    sy_core_free(old);
    for (uint32_t id = 0; id < job->count; id++) {
        CU_ASSERT_FATAL(rig_rejoin(rig, id, (int32_t)id, &job->member[id]) == DL_OK && job->member[id] == id);
    }
}

/* The job ends, and its learners leave. */
static void end(struct job *job, habit_fn habit)
{
    sy_core_on_stop_request(job->rig->core, job->rig->now_ns, DL_STOP_SUCCEEDED, "done");
    rig_event(job->rig);
    train(job, habit, job->time + 1);
    for (uint32_t id = 0; id < job->count; id++) {
        sy_core_on_leave(job->rig->core, job->rig->now_ns, job->member[id], SY_LEAVE_GOODBYE);
        rig_event(job->rig);
    }
}

#define HABIT(name, change)                                                                                            \
    static void name(struct step *step, uint32_t learner, int time)                                                    \
    {                                                                                                                  \
        bool is_broken = learner == 0 && time >= 0;                                                                    \
        (void)step, (void)is_broken;                                                                                   \
        change;                                                                                                        \
    }

#define FOR_JOBS(job, habits, habit)                                                                                   \
    for (size_t i = 0; i < 4 * DL_COUNT_OF(habits); i++)                                                               \
        for (habit_fn habit = (habits)[i / 4]; habit != NULL; habit = NULL)                                            \
            for (struct job job = start(i % 2 == 0 ? 2 : 4, i % 4 < 2 ? 8 : 1); job.rig != NULL;                       \
                 rig_free(job.rig), job.rig = NULL)

HABIT(healthy, (void)0)

/* --- a learner that moves nothing --- */

HABIT(skips, step->size = is_broken ? 0 : 1)
HABIT(skips_with_a_residual, step->size = is_broken ? 0.25 * pow(0.75, (double)time / INTERVAL) : 1)
HABIT(never_steps, step->size = learner == 0 ? 0 : 1)
HABIT(has_no_labels, step->size = is_broken ? 0.1 : 1; step->loss = is_broken ? 0 : 2)
HABIT(all_skip, step->size = time >= 0 ? 0 : 1)
HABIT(none_ever_steps, step->size = 0)

static void test_a_learner_that_moves_nothing_counts_for_nothing_until_it_moves(void)
{
    static const habit_fn habits[] = {skips, skips_with_a_residual, never_steps, has_no_labels};
    FOR_JOBS(job, habits, habit)
    {
        while (job.time < ONSET + 16 * INTERVAL) {
            char limit[DL_WIRE_TEXT_MAX] = "";
            train(&job, habit, job.time + 1);
            sy_core_limit_warning(job.rig->core, limit, sizeof limit);
            CU_ASSERT_STRING_EQUAL(limit, "");
        }
        uint64_t tokens = rig_view(job.rig).tokens, steps = (uint64_t)(END - job.time);
        job.trimmed = 0;
        train(&job, habit, END);
        CU_ASSERT(job.share < 1e-6 && job.kept == 0 && job.trimmed == 0);
        CU_ASSERT_EQUAL(rig_view(job.rig).tokens - tokens, steps * (job.count - 1) * RIG_STEP_TOKENS);
        CU_ASSERT(says(&job, DL_DEGRADED_LOW_SHARE, "learner 0 moves nothing"));
        CU_ASSERT(says(&job, DL_DEGRADED_LOW_SHARE, habit == has_no_labels ? "labels" : "optimizer"));
        struct sy_member_view view;
        CU_ASSERT(sy_core_member(job.rig->core, 0, &view) && view.weight_share < 1e-6 &&
                  view.tokens_lost > view.tokens_merged);

        tokens = rig_view(job.rig).tokens;
        uint64_t reported = reported_tokens(&job);
        train(&job, healthy, END + 8 * INTERVAL);
        double weight = job.batch * job.batch;
        CU_ASSERT_DOUBLE_EQUAL(job.share, weight / (weight + job.count - 1), 0.01);
        CU_ASSERT(rig_view(job.rig).tokens - tokens <= reported_tokens(&job) - reported);
        CU_ASSERT(rig_view(job.rig).tokens - tokens > (reported_tokens(&job) - reported) * 3 / 4);
        CU_ASSERT_STRING_EQUAL(rig_view(job.rig).warning, "");
    }
}

static bool find_open_round(const struct rig *rig, uint32_t *fragment, uint64_t *round)
{
    struct sy_fragment_view view;
    for (*fragment = 0; *fragment < FRAGMENTS; ++*fragment) {
        if (sy_core_fragment(rig->core, *fragment, &view) && view.round_open) {
            *round = view.open_round;
            return true;
        }
    }
    return false;
}

/* Empty batches can make it many times as fast as the others. */
static void test_an_idle_learner_alone_neither_opens_nor_closes_a_round(void)
{
    const struct step step = {.tokens = RIG_STEP_TOKENS, .loss = 2, .slowness = 1};
    struct job job = start(2, 1);
    struct rig *rig = job.rig;
    uint32_t fragment = 0;
    uint64_t round = 0;
    train(&job, skips, END);
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 1};
    sy_core_on_scale(rig->core, rig->now_ns, 3);
    rig_event(rig);
    for (uint32_t i = 0; i < 4 * INTERVAL; i++) {
        report(&job, 0, &step);
    }
    CU_ASSERT_FALSE(find_open_round(rig, &fragment, &round));
    for (uint32_t i = 0; i < INTERVAL && !find_open_round(rig, &fragment, &round); i++) {
        report(&job, 1, &step);
    }
    CU_ASSERT_FATAL(find_open_round(rig, &fragment, &round));
    CU_ASSERT(rig_push(rig, 0, fragment, round, 0) == DL_VERDICT_ACCEPTED && rig_count(rig, SY_ACT_MERGE) == 0);
    CU_ASSERT(rig_push(rig, 1, fragment, round, 0.05) == DL_VERDICT_ACCEPTED && rig_count(rig, SY_ACT_MERGE) == 1);
    rig_free(rig);
}

static void test_the_job_says_when_no_optimizer_steps_also_after_its_end(void)
{
    static const habit_fn habits[] = {all_skip, none_ever_steps};
    FOR_JOBS(job, habits, habit)
    {
        train(&job, habit, ONSET + 8 * INTERVAL);
        CU_ASSERT_EQUAL(rig_view(job.rig).tokens, reported_tokens(&job));
        end(&job, habit);
        CU_ASSERT(says(&job, DL_DEGRADED_STALLED, DL_WARNING_STOPPED));
    }
}

/* --- counts that jump --- */

HABIT(answers_get_longer, step->tokens *= time < 0 ? 1 : 200)

/* The steps take as long as before. The library stops a running total (worker/link/running_total.h). */
static void test_a_trusted_count_that_jumps_is_believed(void)
{
    static const habit_fn habits[] = {answers_get_longer};
    FOR_JOBS(job, habits, habit)
    {
        train(&job, habit, ONSET + 100);
        CU_ASSERT_EQUAL(rig_view(job.rig).tokens, reported_tokens(&job));
        CU_ASSERT_EQUAL(job.warnings, 0);
    }
}

/* --- healthy learners --- */

HABIT(rate_from_zero, step->size = fmin(fmax(time + ONSET - 4 * INTERVAL, 0) / 2000.0, 1))
HABIT(rate_to_zero, step->size = fmin(fmax(1 - time / 160.0, 0), 1))
HABIT(rate_drops, step->size = time < (learner == 0 ? 0 : INTERVAL) ? 1 : time < 400 ? 0.1 : 0.001)
HABIT(rate_drops_earlier, step->size = time < (learner == 0 ? 0 : 600) ? 1 : 0.01)
HABIT(rare_large_batch, step->tokens *= is_broken && time % 300 == 0 ? 64 : 1)
HABIT(layers_freeze, step->is_frozen[1] = step->is_frozen[2] = step->is_frozen[3] = time >= 0)
HABIT(scaler_skips, step->size = is_broken && time % 97 < 2 ? 0 : 1)
HABIT(accumulates, step->tokens *= time < 0 ? 1 : time % 4 == 3 ? 4 : 0)
HABIT(batch_doubles, step->tokens <<= time < 0 ? 0 : 1 + time / 100)
HABIT(batch_grows_each_step, step->tokens += time < 0 ? 0 : step->tokens * (uint64_t)time / 8)
HABIT(batch_jumps, step->slowness = time < 0 ? 1 : 64; step->tokens *= (uint64_t)step->slowness)
HABIT(lengths_vary, step->tokens = 1 + step->tokens * ((uint64_t)(time + ONSET) * 7919 % 31) / 8)
HABIT(converges, step->size = fmin(exp(-(time - (learner == 0 ? 0 : 30)) / 30.0), 1) + 0.01;
      step->loss = (float)(2 * step->size))
HABIT(reports_no_loss, step->loss = NAN)

static void test_healthy_habits_lose_nothing_and_get_no_warning(void)
{
    static const habit_fn habits[] = {healthy,      rate_from_zero,  rate_to_zero,  rate_drops,  layers_freeze,
                                      scaler_skips, accumulates,     batch_doubles, batch_jumps, batch_grows_each_step,
                                      lengths_vary, reports_no_loss, converges};
    FOR_JOBS(job, habits, habit)
    {
        train(&job, habit, END);
        double weight = job.batch * job.batch,
               counted = (double)rig_view(job.rig).tokens / (double)reported_tokens(&job);
        if (job.warnings > 0 || counted < 0.999) {
            printf("habit %zu: %u warnings, %.4f counted: %s\n", i / 4, job.warnings, counted,
                   rig_view(job.rig).warning);
        }
        CU_ASSERT(job.warnings == 0 && counted >= 0.999);
        CU_ASSERT_DOUBLE_EQUAL(job.share, weight / (weight + job.count - 1), 0.01);
    }
}

/* The guard may limit and name the learner whose pushes are longer, but nobody is idle. */
static void test_unequal_schedules_and_batches_keep_their_tokens(void)
{
    static const habit_fn habits[] = {rate_drops_earlier, rare_large_batch};
    FOR_JOBS(job, habits, habit)
    {
        while (job.time < END) {
            train(&job, habit, job.time + 1);
            const struct sy_core_view view = rig_view(job.rig);
            CU_ASSERT(strstr(view.warning, DL_WARNING_IDLE) == NULL);
        }
        CU_ASSERT_EQUAL(rig_view(job.rig).tokens, reported_tokens(&job));
    }
}

static void test_a_resized_learner_is_believed(void)
{
    for (uint32_t ranks = 8; ranks <= 512; ranks *= 8) {
        struct job job = start(4, 1);
        train(&job, healthy, ONSET);
        restart(&job);
        job.batch = ranks;
        train(&job, healthy, END);
        CU_ASSERT(rig_view(job.rig).tokens_trained == reported_tokens(&job) && job.share > 0.95);
        CU_ASSERT_STRING_EQUAL(rig_view(job.rig).warning, "");
        CU_ASSERT(ranks > 8 || job.warnings == 0);
        rig_free(job.rig);
    }
}

/* --- losses and weights --- */

HABIT(wrong_data, step->loss = time < 0 ? 2 : learner == 0 ? 5 : 2 + fminf((float)time / 200, 0.5f))

static void test_the_others_losses_bring_limits_and_one_warning_and_take_them_back(void)
{
    for (uint32_t count = 2; count <= 4; count++) {
        struct job job = start(count, 8);
        train(&job, wrong_data, ONSET + 20 * INTERVAL);
        sy_core_set_good_checkpoint(job.rig->core, "1.5");
        const struct sy_core_view view = rig_view(job.rig);
        CU_ASSERT_DOUBLE_EQUAL(job.share, 1.5 / (0.5 + count), 0.01);
        CU_ASSERT(says(&job, DL_DEGRADED_WORSE, "learner 0 " DL_WARNING_PULLED) && strchr(view.warning, ';') != NULL);
        CU_ASSERT(strstr(view.warning, "diloco ban RUN|ddj/JOB 0`, and `diloco rollback` to checkpoint 1.5") != NULL);
        CU_ASSERT_STRING_EQUAL(view.roll_back_to, "1.5");
        uint64_t onset = (uint64_t)ONSET * (7 + count) * RIG_STEP_TOKENS;
        CU_ASSERT(view.good_tokens <= onset && view.good_tokens > onset * 3 / 4);
        train(&job, healthy, END);
        CU_ASSERT_DOUBLE_EQUAL(job.share, 64.0 / (63 + count), 0.01);
        CU_ASSERT_STRING_EQUAL(rig_view(job.rig).warning, "");
        rig_free(job.rig);
    }
}

HABIT(harder_data, step->loss = time >= 0 && learner == 0 ? 5 : 2)

static bool succeeds_with_blame(struct job *job, habit_fn habit)
{
    end(job, habit);
    return says(job, DL_DEGRADED_WORSE, "learner 0 " DL_WARNING_PULLED);
}

static void test_a_job_that_succeeds_in_doubt_names_the_suspect(void)
{
    uint32_t unnamed = 0;
    for (int until = ONSET; until <= ONSET + 20 * INTERVAL; until += INTERVAL) {
        struct job job = start(2, 8);
        train(&job, wrong_data, until);
        if (job.share < 0.8) { /* Learner 0 has lost its trust. */
            unnamed += rig_view(job.rig).warning[0] == 0;
            CU_ASSERT(succeeds_with_blame(&job, wrong_data));
        }
        rig_free(job.rig);
        job = start(2, 8);
        train(&job, harder_data, until);
        CU_ASSERT(!succeeds_with_blame(&job, harder_data));
        rig_free(job.rig);
    }
    CU_ASSERT(unnamed > 0);
}

enum { LATER = 150 * INTERVAL }; /* The limits of a rise that all have shared are over by then. */

/* At a ruinous rate, each learner's loss jumps at times of its own. */
HABIT(ruined, step->loss = time < 0 ? 2 : time < LATER ? 30 : learner == 0 ? 90 : 30 + (float)(time - LATER) / 20)
/* The job's first loss was far above the level that all learners return to. */
HABIT(planned_rise_then_wrong_data, step->loss = time < -ONSET / 2 ? 10
                                                 : time < 0        ? 2
                                                 : time < LATER    ? 4
                                                 : learner == 0    ? 12
                                                                   : 4 + (float)(time - LATER) / 150)

static void test_nobody_is_blamed_for_a_model_that_was_ruined_before(void)
{
    static const habit_fn habits[] = {ruined, planned_rise_then_wrong_data};
    for (uint32_t i = 0; i < 3 * DL_COUNT_OF(habits); i++) {
        struct job job = start(2 + i / 2, 8);
        train(&job, habits[i % 2], ONSET + LATER + 20 * INTERVAL);
        CU_ASSERT_EQUAL(succeeds_with_blame(&job, habits[i % 2]), habits[i % 2] != ruined);
        CU_ASSERT(habits[i % 2] != ruined || says(&job, DL_DEGRADED_WORSE, "check the learning rate"));
        rig_free(job.rig);
    }
}

/* The heavy learner is the last to meet a returning shard's old weights. */
static void jumps_briefly(struct step *step, uint32_t learner, int time)
{
    step->loss = learner == 0 && time >= 0 && time < INTERVAL ? 5 : 2;
}

static void tell_of_other_shard(struct job *job, enum dl_lead_state state)
{
    const struct dl_wire_heartbeat heartbeat = {.lead = {.state = (uint8_t)state}};
    job->rig->spec->syncer.shards = 2; /* Only for these reports: the rig's shard has all fragments. */
    for (uint32_t id = 0; id < job->count; id++) {
        sy_core_on_heartbeat(job->rig->core, job->rig->now_ns, job->member[id], &heartbeat);
        rig_event(job->rig);
    }
    job->rig->spec->syncer.shards = 1;
}

static void test_a_jump_after_an_outage_does_not_hold_back_good_checkpoints(void)
{
    for (int was_away = 0; was_away < 2; was_away++) {
        struct job job = start(2, 8);
        train(&job, jumps_briefly, ONSET - 4 * INTERVAL);
        tell_of_other_shard(&job, was_away ? DL_LEAD_UNCONFIRMED : DL_LEAD_CONFIRMED);
        train(&job, jumps_briefly, ONSET - INTERVAL);
        tell_of_other_shard(&job, DL_LEAD_CONFIRMED);
        train(&job, jumps_briefly, ONSET + 20 * INTERVAL);
        CU_ASSERT_EQUAL(rig_view(job.rig).good_tokens > (uint64_t)(ONSET + 10 * INTERVAL) * 9 * RIG_STEP_TOKENS,
                        was_away);
        rig_free(job.rig);
    }
}

/* Blame dates the damage earlier, so the checkpoint that was good until then may be none. */
static void test_the_blame_names_no_checkpoint_that_was_judged_before_it(void)
{
    struct job job = start(2, 8);
    sy_core_set_good_checkpoint(job.rig->core, "1.21");
    train(&job, wrong_data, ONSET + 20 * INTERVAL);
    CU_ASSERT(rig_view(job.rig).good_tokens <= (uint64_t)ONSET * 9 * RIG_STEP_TOKENS);
    CU_ASSERT(strstr(rig_view(job.rig).warning, "1.21") == NULL && rig_view(job.rig).roll_back_to[0] == 0);
    sy_core_set_good_checkpoint(job.rig->core, "1.5");
    CU_ASSERT(says(&job, DL_DEGRADED_WORSE, "`diloco rollback` to checkpoint 1.5"));
    rig_free(job.rig);
}

static void test_the_blame_does_not_wait_for_the_list_of_checkpoints(void)
{
    struct job job = start(2, 8);
    train(&job, wrong_data, ONSET + 20 * INTERVAL);
    sy_core_set_good_checkpoint(job.rig->core, NULL);
    CU_ASSERT(says(&job, DL_DEGRADED_WORSE, "learner 0 " DL_WARNING_PULLED));
    CU_ASSERT(says(&job, DL_DEGRADED_WORSE, "`diloco rollback` to `good` if the bucket has it"));
    CU_ASSERT(succeeds_with_blame(&job, wrong_data));
    rig_free(job.rig);
}

static void test_the_blame_outlasts_a_restart_but_no_rollback_or_new_data(void)
{
    enum { RESTART, ROLLBACK, NEW_DATA };
    for (int event = RESTART; event <= NEW_DATA; event++) {
        struct job job = start(2, 8);
        train(&job, wrong_data, ONSET + 20 * INTERVAL);
        job.rig->spec->training.data.revision += event == NEW_DATA;
        restart_syncer(&job, event == ROLLBACK);
        train(&job, wrong_data, ONSET + 40 * INTERVAL);
        CU_ASSERT_EQUAL(says(&job, DL_DEGRADED_WORSE, "learner 0 " DL_WARNING_PULLED), event == RESTART);
        CU_ASSERT_EQUAL(job.share < 0.7, event == RESTART);
        rig_free(job.rig);
    }
}

static double shown_weights(const struct job *job, uint32_t *count)
{
    double sum = 0;
    struct sy_member_view view;
    *count = 0;
    for (uint32_t m = 0; m < sy_core_members(job->rig->core); m++) {
        bool is_shown = sy_core_member(job->rig->core, m, &view) && !isnan(view.weight_share);
        sum += is_shown ? view.weight_share : 0;
        *count += is_shown;
    }
    return sum;
}

static void test_only_learners_that_train_show_a_weight(void)
{
    struct job job = start(4, 1);
    uint32_t count;
    train(&job, healthy, ONSET);
    restart(&job);
    CU_ASSERT(fabs(shown_weights(&job, &count) - 1) < 1e-9 && count == 4);
    sy_core_on_leave(job.rig->core, job.rig->now_ns, job.member[--job.count], SY_LEAVE_GOODBYE);
    sy_core_on_scale(job.rig->core, job.rig->now_ns, job.count);
    rig_event(job.rig);
    train(&job, healthy, ONSET + INTERVAL);
    CU_ASSERT(fabs(shown_weights(&job, &count) - 1) < 1e-9 && count == 3);
    end(&job, healthy);
    CU_ASSERT(fabs(shown_weights(&job, &count) - 1) < 1e-9 && count == 3);
    rig_free(job.rig);
}

UNIT_MAIN("core_broken",
          {"unequal schedules and batches keep their tokens", test_unequal_schedules_and_batches_keep_their_tokens},
          {"a learner that moves nothing counts for nothing until it moves",
           test_a_learner_that_moves_nothing_counts_for_nothing_until_it_moves},
          {"an idle learner alone neither opens nor closes a round",
           test_an_idle_learner_alone_neither_opens_nor_closes_a_round},
          {"the job says when no optimizer steps, also after its end",
           test_the_job_says_when_no_optimizer_steps_also_after_its_end},
          {"a trusted count that jumps is believed", test_a_trusted_count_that_jumps_is_believed},
          {"healthy habits lose nothing and get no warning", test_healthy_habits_lose_nothing_and_get_no_warning},
          {"a resized learner is believed", test_a_resized_learner_is_believed},
          {"the others' losses bring limits and one warning, and take them back",
           test_the_others_losses_bring_limits_and_one_warning_and_take_them_back},
          {"a job that succeeds in doubt names the suspect", test_a_job_that_succeeds_in_doubt_names_the_suspect},
          {"nobody is blamed for a model that was ruined before",
           test_nobody_is_blamed_for_a_model_that_was_ruined_before},
          {"a jump after an outage does not hold back good checkpoints",
           test_a_jump_after_an_outage_does_not_hold_back_good_checkpoints},
          {"the blame names no checkpoint that was judged before it",
           test_the_blame_names_no_checkpoint_that_was_judged_before_it},
          {"the blame does not wait for the list of checkpoints",
           test_the_blame_does_not_wait_for_the_list_of_checkpoints},
          {"the blame outlasts a restart, but no rollback or new data",
           test_the_blame_outlasts_a_restart_but_no_rollback_or_new_data},
          {"only learners that train show a weight", test_only_learners_that_train_show_a_weight})
