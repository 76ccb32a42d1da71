/* Turns training losses and evaluations into verdicts on checkpoints (see good.h). */
#include "syncer/store/good.h"

#include <math.h>
#include <string.h>

#include "common/mem.h"

const char *const sy_evidence_names[SY_EVIDENCE_WORDS] = {"is_kept",       "sound_from", "sound_to", "failed_from",
                                                          "failed_to",     "doubted",    "passed",   "is_worse",
                                                          "best_revision", "best_loss"};

/* --- the list --- */

struct sy_known_checkpoint *sy_known_find(const struct sy_known *known, uint64_t id)
{
    for (uint32_t i = 0; i < known->count; i++) {
        if (known->items[i].id == id) {
            return (struct sy_known_checkpoint *)&known->items[i];
        }
    }
    return NULL;
}

struct sy_known_checkpoint *sy_known_add(struct sy_known *known, uint64_t id)
{
    struct sy_known_checkpoint *one = sy_known_find(known, id), *end = known->items + known->count;
    if (one != NULL || known->count == SY_KNOWN_MAX) {
        return one;
    }
    for (one = end; one > known->items && one[-1].id > id; one--) {
    }
    memmove(one + 1, one, (size_t)(end - one) * sizeof *one);
    known->count++;
    *one = (struct sy_known_checkpoint){.id = id, .loss = NAN};
    return one;
}

void sy_known_drop(struct sy_known *known, uint64_t id)
{
    struct sy_known_checkpoint *one = sy_known_find(known, id);
    if (one != NULL) {
        known->count--;
        memmove(one, one + 1, (size_t)(known->items + known->count - one) * sizeof *one);
    }
}

/* --- the training loss --- */

/* Tokens of other branches say nothing about the present one. */
static bool is_in_history(const struct sy_known *known, const struct sy_known_checkpoint *one)
{
    return !sy_retention_is_abandoned(&known->retention, one->id);
}

void sy_good_apply(struct sy_known *known)
{
    const struct sy_evidence *evidence = &known->evidence;
    for (struct sy_known_checkpoint *one = known->items; one < known->items + known->count; one++) {
        if (is_in_history(known, one)) {
            bool is_sound = one->tokens > evidence->sound_from && one->tokens <= evidence->sound_to;
            bool has_failed = one->tokens > evidence->failed_from && one->tokens <= evidence->failed_to;
            one->is_sound = (one->is_sound || is_sound) && !has_failed;
        }
    }
}

static bool has_risen(const struct sy_training *training)
{
    return training->is_spoiled || training->divergence.risen_syncs > 0;
}

void sy_good_on_training(struct sy_known *known, const struct sy_training *training)
{
    struct sy_evidence *evidence = &known->evidence;
    evidence->is_kept = 1;
    if (evidence->best_revision != training->revision) { /* New data may have another validation set. */
        evidence->best_revision = evidence->is_worse = 0;
    }
    if (training->good_tokens < sy_divergence_good_tokens(&training->divergence)) { /* The guard knows more. */
        evidence->failed_from = training->good_tokens;
        evidence->failed_to = training->tokens;
    }
    if (has_risen(training) || training->is_warned || evidence->is_worse != 0) {
        evidence->doubted = training->tokens;
    } else if (training->good_tokens > evidence->doubted) {
        evidence->sound_from = evidence->doubted;
        evidence->sound_to = DL_MAX(evidence->sound_to, training->good_tokens);
    }
    /* A divergence may follow a rise that was intended, and then only needs to be undone itself. */
    if (sy_divergence_is_plain(&training->divergence) && evidence->is_worse == 0) {
        evidence->sound_to = DL_MAX(evidence->sound_to, training->good_tokens);
    }
    sy_good_apply(known);
}

/* --- evaluations --- */

void sy_good_await(struct sy_known_checkpoint *one, const struct sy_training *training, uint64_t round, int64_t gap_ns)
{
    one->near.until_ns = training->now_ns + gap_ns;
    one->near.round = round;
    one->near.training_loss = training->divergence.syncs > 0 ? training->divergence.loss : (double)NAN;
}

/* An evaluation's tokens are those that the evaluator had last heard of when it reported, so its round says more. */
static bool follows(const struct dl_wire_evaluation *evaluation, const struct sy_known_checkpoint *one)
{
    return one->near.round > 0 ? evaluation->round >= one->near.round : evaluation->tokens >= one->tokens;
}

/* The average lags behind a sudden rise, and the latest loss is too noisy for less. */
static bool has_jumped(const struct sy_training *training)
{
    return training->divergence.syncs > 0 && !isnan(training->loss) &&
           dl_loss_is_bad(training->loss, training->divergence.loss);
}

static bool is_near(const struct sy_known_checkpoint *one, const struct sy_training *training)
{
    double then = one->near.training_loss, now = training->divergence.loss;
    bool has_fallen = !isnan(training->loss) && dl_loss_is_bad(now, training->loss);
    bool is_level = dl_loss_is(now, DL_LOSS_NEAR, then) && dl_loss_is(then, DL_LOSS_NEAR, now) &&
                    !has_jumped(training) && !has_fallen;
    return training->now_ns <= one->near.until_ns && (isnan(then) || is_level);
}

static bool passes(const struct sy_evidence *evidence, double loss)
{
    return evidence->best_revision == 0 || dl_loss_is(loss, DL_LOSS_PASSING, evidence->best_loss);
}

static void note_best(struct sy_evidence *evidence, double loss, uint32_t revision)
{
    evidence->best_loss = evidence->best_revision == 0 ? loss : fmin(evidence->best_loss, loss);
    evidence->best_revision = revision;
}

void sy_good_on_evaluation(struct sy_known *known, const struct sy_training *training,
                           const struct dl_wire_evaluation *evaluation)
{
    struct sy_evidence *evidence = &known->evidence;
    bool is_explained = has_risen(training) || has_jumped(training), is_passing = passes(evidence, evaluation->loss);
    evidence->is_worse = !is_passing && !is_explained;
    if (evidence->is_worse != 0) {
        evidence->failed_from = evidence->passed;
        evidence->failed_to = evidence->doubted = training->tokens;
    }
    for (struct sy_known_checkpoint *one = known->items; one < known->items + known->count; one++) {
        if (!is_in_history(known, one) || !follows(evaluation, one)) {
            continue;
        }
        evidence->passed = is_passing ? DL_MAX(evidence->passed, one->tokens) : evidence->passed;
        bool is_measured = one->near.until_ns != 0 && is_near(one, training);
        one->near.until_ns = 0;
        one->loss = is_measured ? evaluation->loss : one->loss;
        if (is_measured && is_passing && !is_explained) {
            one->is_sound = true;
            note_best(evidence, evaluation->loss, training->revision);
        }
    }
    sy_good_apply(known);
}

/* --- other beginnings --- */

/* The oldest versions recorded only losses. */
void sy_good_upgrade(struct sy_known *known, uint64_t good_tokens, uint32_t revision)
{
    struct sy_evidence *evidence = &known->evidence;
    *evidence = (struct sy_evidence){.is_kept = 1};
    for (struct sy_known_checkpoint *one = known->items; one < known->items + known->count; one++) {
        if (!is_in_history(known, one)) {
            continue;
        }
        bool is_measured = !isnan(one->loss);
        bool is_proven = one->is_sound || one->tokens <= good_tokens || (good_tokens == 0 && is_measured);
        evidence->is_worse = is_measured && is_proven ? !passes(evidence, one->loss) : evidence->is_worse;
        one->is_sound = is_proven && evidence->is_worse == 0;
        evidence->doubted = is_proven && !one->is_sound ? one->tokens : evidence->doubted;
        if (one->is_sound && is_measured) {
            note_best(evidence, one->loss, revision);
            evidence->passed = one->tokens;
        }
    }
    evidence->sound_from = evidence->doubted;
    evidence->sound_to = good_tokens;
}

struct sy_evidence sy_evidence_after_rollback(uint64_t tokens, double loss, uint32_t revision)
{
    return (struct sy_evidence){.is_kept = 1,
                                .sound_from = tokens,
                                .sound_to = tokens,
                                .doubted = tokens,
                                .passed = tokens,
                                .best_revision = isnan(loss) ? 0 : revision,
                                .best_loss = isnan(loss) ? 0 : loss};
}

struct sy_evidence sy_evidence_after_restore(struct sy_evidence evidence, uint64_t tokens)
{
    evidence.is_worse = evidence.is_worse != 0 && evidence.failed_from < tokens;
    uint64_t *const marks[] = {&evidence.sound_from, &evidence.sound_to, &evidence.failed_from,
                               &evidence.failed_to,  &evidence.doubted,  &evidence.passed};
    for (size_t i = 0; i < DL_COUNT_OF(marks); i++) {
        *marks[i] = DL_MIN(*marks[i], tokens);
    }
    return evidence;
}

/* --- verdicts --- */

bool sy_good_is(const struct sy_known *known, const struct sy_known_checkpoint *one)
{
    return one->is_sound && is_in_history(known, one);
}

uint64_t sy_good_newest(const struct sy_known *known, enum sy_place place)
{
    for (uint32_t i = known->count; i-- > 0;) {
        const struct sy_known_checkpoint *one = &known->items[i];
        bool is_there = place == SY_ANYWHERE    ? one->is_local || one->is_in_bucket
                        : place == SY_IN_BUCKET ? one->is_in_bucket
                                                : one->is_local && sy_checkpoint_is_automatic(one->id);
        if (is_there && sy_good_is(known, one)) {
            return one->id;
        }
    }
    return 0;
}
