/* Serializes the guard's state (guard.h), little-endian, for table `guard` of tape.db.
 *
 *   learners   the sketch seed, then one record per learner; the record with id FROZEN_ID holds the frozen digest
 *              Records with ids from WITNESS_ID on, and the one with CROSS_CHECK_ID, hold cross_check.h.
 *   fragment   the history of norms and directions, then peak norm, vote counter, token count and the votes
 *              Records with id USUALS_ID follow, each with several learners' usual norms. Older programs skip them.
 *
 * State format 4 has no FROZEN_ID record, and its fragments end after the history. Both still restore. */
#include <string.h>

#include "common/le.h"
#include "common/mem.h"
#include "syncer/core/trust/guard.h"

#define FROZEN_ID UINT32_MAX
#define CROSS_CHECK_ID (UINT32_MAX - 1)
#define WITNESS_ID 0x10000u /* Plus the learner's id. */
#define USUALS_ID UINT16_MAX
#define USUAL_BYTES 6 /* A learner id and a float32. A norm of 0 marks an unused place. */

_Static_assert(SY_GUARD_FRAGMENT_BYTES <= SY_GUARD_BYTES_MAX, "a buffer for the learners' part holds a fragment's");

static uint8_t *put_real(uint8_t *at, double value)
{
    uint64_t bits;
    memcpy(&bits, &value, sizeof bits);
    dl_le_put(at, bits, 8);
    return at + 8;
}

static double get_real(const uint8_t *at)
{
    uint64_t bits = dl_le_get(at, 8);
    double value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

static uint8_t *put_floats(uint8_t *at, const float *values, size_t count)
{
    for (size_t i = 0; i < count; i++, at += 4) {
        uint32_t bits;
        memcpy(&bits, &values[i], sizeof bits);
        dl_le_put(at, bits, 4);
    }
    return at;
}

static float get_float(const uint8_t *at)
{
    uint32_t bits = dl_le_u32(at);
    float value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

static uint8_t *save_cross_check(const struct sy_cross_check *check, uint8_t *at)
{
    for (uint32_t id = 0; id < check->ids; id++) {
        const struct sy_learner_loss *who = &check->learners[id];
        const float values[] = {who->mean,          who->best,   who->before, who->step_variance,
                                who->sync_variance, who->excess, who->level,  who->jump};
        if (who->syncs > 0) {
            dl_le_put(at, WITNESS_ID + id, 4);
            at[4] = who->syncs;
            at[5] = who->suspect_syncs;
            at[6] = who->risen_syncs;
            at[7] = (uint8_t)((who->was_alike ? 1 : 0) | (who->is_blamed ? 2 : 0));
            at = put_floats(at + 8, values, DL_COUNT_OF(values));
        }
    }
    if (check->ids == 0) {
        return at;
    }
    memset(at, 0, SY_GUARD_LEARNER_BYTES);
    dl_le_put(at, CROSS_CHECK_ID, 4);
    dl_le_put(at + 4, check->doubt_syncs, 2);
    dl_le_put(at + 6, check->trusted_syncs, 2);
    dl_le_put(at + 8, (uint16_t)check->planned_syncs, 2);
    at[10] = check->relapses;
    at[11] = check->has_heavy_suspects ? 1 : 0;
    dl_le_put(at + 12, check->good_tokens, 8);
    (void)put_floats(at + 20, (const float[]){check->from, check->to}, 2);
    return at + SY_GUARD_LEARNER_BYTES;
}

static void restore_witness(struct sy_cross_check *check, uint32_t id, const uint8_t *at)
{
    check->ids = DL_MAX(check->ids, id + 1);
    check->learners[id] = (struct sy_learner_loss){.syncs = at[4],
                                                   .suspect_syncs = at[5],
                                                   .risen_syncs = at[6],
                                                   .was_alike = (at[7] & 1) != 0,
                                                   .is_blamed = (at[7] & 2) != 0,
                                                   .mean = get_float(at + 8),
                                                   .best = get_float(at + 12),
                                                   .before = get_float(at + 16),
                                                   .step_variance = get_float(at + 20),
                                                   .sync_variance = get_float(at + 24),
                                                   .excess = get_float(at + 28),
                                                   .level = get_float(at + 32),
                                                   .jump = get_float(at + 36),
                                                   .recent.sync_loss = get_float(at + 8)};
}

static void restore_cross_check(struct sy_cross_check *check, const uint8_t *at)
{
    check->doubt_syncs = (uint16_t)dl_le_get(at + 4, 2);
    check->trusted_syncs = (uint16_t)dl_le_get(at + 6, 2);
    check->planned_syncs = (int16_t)dl_le_get(at + 8, 2);
    check->relapses = (uint8_t)DL_MIN(at[10], SY_CROSS_CHECK_RELAPSES_MAX);
    check->has_heavy_suspects = at[11] != 0;
    check->good_tokens = dl_le_get(at + 12, 8);
    check->from = get_float(at + 20);
    check->to = get_float(at + 24);
}

static size_t save_learners(const struct sy_guard *guard, uint8_t *out)
{
    uint8_t *at = out;
    dl_le_put(at, guard->seed, 8);
    at += 8;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        const struct sy_guard_learner *who = &guard->learners[id];
        if (who->samples == 0 && who->merged == 0 && who->refused == 0) {
            continue;
        }
        dl_le_put(at, id, 4);
        dl_le_put(at + 4, who->samples, 2);
        dl_le_put(at + 6, who->distrusted ? 1 : 0, 2);
        dl_le_put(at + 8, who->merged, 6);
        dl_le_put(at + 14, (uint16_t)who->in_round, 2); /* Zeros in what older versions have stored. */
        dl_le_put(at + 16, who->refused, 4);
        uint32_t reach;
        memcpy(&reach, &who->reach, sizeof reach);
        dl_le_put(at + 20, reach, 4); /* Zeros in what older versions have stored. */
        at = put_real(put_real(at + 24, who->agreement), who->variance);
    }
    at = save_cross_check(&guard->cross_check, at);
    if (guard->frozen != 0) {
        memset(at, 0, SY_GUARD_LEARNER_BYTES);
        dl_le_put(at, FROZEN_ID, 4);
        dl_le_put(at + 8, guard->frozen, 8);
        at += SY_GUARD_LEARNER_BYTES;
    }
    return (size_t)(at - out);
}

static uint8_t *save_votes(const struct sy_guard *guard, const struct sy_guard_fragment *from, uint8_t *at)
{
    dl_le_put(put_real(at, from->peak), from->votes_cast, 8);
    dl_le_put(at + 16, from->merged_at_tokens, 8);
    at += SY_GUARD_VOTES_HEAD_BYTES;
    for (uint32_t id = 0; id < guard->voter_ids; id++) {
        const struct sy_guard_vote *vote = &from->votes[id];
        if (vote->number > 0) {
            dl_le_put(at, id, 2);
            at[2] = vote->outliers;
            at[3] = vote->is_large ? 1 : 0;
            dl_le_put(at + 4, vote->number, 8);
            dl_le_put(at + 12, vote->suspect_since, 8);
            at = put_real(put_real(put_real(at + 20, vote->norm), vote->pace), vote->burst);
        }
    }
    return at;
}

static uint8_t *save_usuals(const struct sy_guard *guard, const struct sy_guard_fragment *from, uint8_t *at)
{
    for (uint32_t id = 0, count = 0; id < guard->voter_ids; id++) {
        if (from->votes[id].usual <= 0) {
            continue;
        }
        size_t place = count++ % SY_GUARD_USUALS_PER_RECORD;
        if (place == 0) {
            memset(at, 0, SY_GUARD_VOTE_BYTES);
            dl_le_put(at, USUALS_ID, 2);
            at += SY_GUARD_VOTE_BYTES;
        }
        uint8_t *entry = at - SY_GUARD_VOTE_BYTES + 2 + place * USUAL_BYTES;
        uint32_t bits;
        memcpy(&bits, &from->votes[id].usual, sizeof bits);
        dl_le_put(entry, id, 2);
        dl_le_put(entry + 2, bits, 4);
    }
    return at;
}

size_t sy_guard_save(const struct sy_guard *guard, uint32_t fragment, uint8_t *out)
{
    if (fragment == SY_GUARD_LEARNERS) {
        return save_learners(guard, out);
    }
    const struct sy_guard_fragment *from = &guard->fragments[fragment];
    uint8_t *at = out + 12;
    dl_le_put(out, from->lengths, 8);
    dl_le_put(out + 8, from->directions, 4);
    for (uint32_t i = 0; i < SY_GUARD_PUSHES; i++) {
        dl_le_put(at, from->length[i].number, 8);
        dl_le_put(at + 8, from->length[i].learner, 4);
        at = put_real(put_real(at + 12, from->length[i].norm), from->length[i].pace);
    }
    for (uint32_t i = 0; i < SY_GUARD_DIRECTIONS; i++) {
        dl_le_put(at, from->learner[i], 4);
        memcpy(at + 4, from->direction[i].values, SY_DIRECTION);
        at += 4 + SY_DIRECTION;
    }
    return (size_t)(save_usuals(guard, from, save_votes(guard, from, at)) - out);
}

static bool restore_learners(struct sy_guard *guard, const uint8_t *bytes, size_t size)
{
    if (size < 8 || (size - 8) % SY_GUARD_LEARNER_BYTES != 0) {
        return false;
    }
    guard->seed = dl_le_get(bytes, 8);
    for (const uint8_t *at = bytes + 8; at < bytes + size; at += SY_GUARD_LEARNER_BYTES) {
        uint32_t id = (uint32_t)dl_le_get(at, 4), reach = (uint32_t)dl_le_get(at + 20, 4);
        if (id < DL_SPEC_LEARNERS_MAX) {
            guard->learners[id] = (struct sy_guard_learner){.samples = (uint32_t)dl_le_get(at + 4, 2),
                                                            .distrusted = dl_le_get(at + 6, 2) != 0,
                                                            .merged = dl_le_get(at + 8, 6),
                                                            .in_round = (int16_t)dl_le_get(at + 14, 2),
                                                            .refused = (uint32_t)dl_le_get(at + 16, 4),
                                                            .agreement = get_real(at + 24),
                                                            .variance = get_real(at + 32)};
            memcpy(&guard->learners[id].reach, &reach, sizeof reach);
        } else if (id - WITNESS_ID < DL_SPEC_LEARNERS_MAX) {
            restore_witness(&guard->cross_check, id - WITNESS_ID, at);
        } else if (id == CROSS_CHECK_ID) {
            restore_cross_check(&guard->cross_check, at);
        } else if (id == FROZEN_ID) {
            guard->frozen = dl_le_get(at + 8, 8);
        }
    }
    return true;
}

static void restore_usuals(struct sy_guard_fragment *to, const uint8_t *record)
{
    for (const uint8_t *entry = record + 2; entry < record + SY_GUARD_VOTE_BYTES; entry += USUAL_BYTES) {
        uint32_t id = (uint32_t)dl_le_get(entry, 2), bits = (uint32_t)dl_le_get(entry + 2, 4);
        if (id < DL_SPEC_LEARNERS_MAX && bits != 0) {
            memcpy(&to->votes[id].usual, &bits, sizeof bits);
        }
    }
}

/* Earlier versions stored no usual norms. The history has some, and a vote that was no outlier stands for one. */
static void infer_usuals(struct sy_guard_fragment *to)
{
    for (const struct sy_guard_length *one = to->length; one < to->length + SY_GUARD_PUSHES; one++) {
        if (one->number > 0 && one->learner < DL_SPEC_LEARNERS_MAX) {
            to->votes[one->learner].usual = (float)one->norm;
        }
    }
    for (struct sy_guard_vote *vote = to->votes; vote < to->votes + DL_SPEC_LEARNERS_MAX; vote++) {
        vote->usual = vote->usual > 0 || vote->outliers > 0 ? vote->usual : (float)vote->norm;
    }
}

static void restore_votes(struct sy_guard *guard, struct sy_guard_fragment *to, const uint8_t *at, const uint8_t *end)
{
    to->peak = get_real(at);
    to->merged_at_tokens = dl_le_get(at + 16, 8);
    to->votes_cast = dl_le_get(at + 8, 8);
    for (at += SY_GUARD_VOTES_HEAD_BYTES; at < end; at += SY_GUARD_VOTE_BYTES) {
        uint32_t id = (uint32_t)dl_le_get(at, 2);
        if (id < DL_SPEC_LEARNERS_MAX) {
            to->votes[id] = (struct sy_guard_vote){.outliers = at[2],
                                                   .is_large = at[3] != 0,
                                                   .number = dl_le_get(at + 4, 8),
                                                   .suspect_since = dl_le_get(at + 12, 8),
                                                   .norm = get_real(at + 20),
                                                   .pace = get_real(at + 28),
                                                   .burst = get_real(at + 36)};
            guard->voter_ids = DL_MAX(guard->voter_ids, id + 1);
        } else if (id == USUALS_ID) {
            restore_usuals(to, at);
        }
    }
}

bool sy_guard_restore(struct sy_guard *guard, uint32_t fragment, const uint8_t *bytes, size_t size)
{
    if (fragment == SY_GUARD_LEARNERS) {
        return restore_learners(guard, bytes, size);
    }
    const size_t head = SY_GUARD_HISTORY_BYTES + SY_GUARD_VOTES_HEAD_BYTES;
    bool has_votes = size >= head && (size - head) % SY_GUARD_VOTE_BYTES == 0;
    if (size != SY_GUARD_HISTORY_BYTES && !has_votes) {
        return false;
    }
    struct sy_guard_fragment *to = &guard->fragments[fragment];
    const uint8_t *at = bytes + 12;
    to->lengths = dl_le_get(bytes, 8);
    to->directions = (uint32_t)dl_le_get(bytes + 8, 4);
    for (uint32_t i = 0; i < SY_GUARD_PUSHES; i++, at += 28) {
        to->length[i] = (struct sy_guard_length){.number = dl_le_get(at, 8),
                                                 .learner = (uint32_t)dl_le_get(at + 8, 4),
                                                 .norm = get_real(at + 12),
                                                 .pace = get_real(at + 20)};
    }
    for (uint32_t i = 0; i < SY_GUARD_DIRECTIONS; i++, at += 4 + SY_DIRECTION) {
        to->learner[i] = DL_MIN((uint32_t)dl_le_get(at, 4), (uint32_t)DL_SPEC_LEARNERS_MAX - 1);
        memcpy(to->direction[i].values, at + 4, SY_DIRECTION);
    }
    if (has_votes) {
        restore_votes(guard, to, at, bytes + size);
    }
    if (size < head + SY_GUARD_VOTE_BYTES || dl_le_get(bytes + size - SY_GUARD_VOTE_BYTES, 2) != USUALS_ID) {
        infer_usuals(to);
    }
    return true;
}
