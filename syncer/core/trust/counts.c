/* Compares each step's tokens with the process's earlier ones (counts.h). */
#include "syncer/core/trust/counts.h"

#include <stdio.h>

#include "common/mem.h"
#include "common/merged_share.h"

#define JUMP 32.0
#define GROWTH_SHARE 0.25 /* A count that grows by this share of a usual step, every step, may be a running total. */
#define SINGLE_JUMP 256.0 /* For one large step between usual ones. */
#define USUAL_REPORTS 16.0
#define NEW_REPORTS 8u
#define OPEN_REPORTS 8u
#define NAMED_STEPS 256u /* The warning outlasts the last wrong count by so many steps. */

static uint32_t learner_of(const struct sy_counts *counts, uint32_t m)
{
    return counts->roster->members[m].learner;
}

void sy_counts_assign(struct sy_counts *counts, uint32_t m)
{
    uint32_t learner = learner_of(counts, m);
    bool is_learner = counts->roster->members[m].role == DL_ROLE_LEARNER;
    counts->members[m] = (struct sy_count){.largest = is_learner ? counts->earlier[learner].largest : 0,
                                           .usual = is_learner ? counts->earlier[learner].usual : 0};
}

/* Only what was counted is stored, so the mean over the process's life stands for its steps. */
void sy_counts_restore(struct sy_counts *counts, uint32_t m, const struct sy_core_incarnation *from)
{
    double mean = from->step > 0 ? (double)from->tokens / (double)from->step : 0;
    counts->members[m] = (struct sy_count){
        .step = from->step, .tokens = from->tokens, .largest = mean, .usual = mean, .is_restored = true};
    if (counts->earlier[from->learner].usual == 0) {
        counts->earlier[from->learner].largest = counts->earlier[from->learner].usual = mean;
    }
}

/* At the end of the job, the warning outlasts the learner. */
void sy_counts_leave(struct sy_counts *counts, uint32_t m)
{
    counts->members[m].is_named = counts->members[m].is_named && counts->roster->shard->finishing;
}

static void describe(const struct sy_counts *counts, uint32_t m, char *text, size_t size)
{
    const struct sy_count *own = &counts->members[m];
    snprintf(text, size,
             "learner %u " DL_WARNING_COUNT
             ", %.3g after about %.3g per step, so the earlier number counts: pass `step` "
             "the tokens of that step, not a running total",
             learner_of(counts, m), own->wrong_tokens, own->usual);
}

static bool is_explained(const struct sy_count *own, double next)
{
    return (own->reports < NEW_REPORTS && JUMP * next > own->last) ||
           (own->largest_ns > 0 && own->last <= JUMP * own->largest * own->last_ns / own->largest_ns);
}

static void believe(struct sy_counts *counts, uint32_t m)
{
    struct sy_count *own = &counts->members[m];
    own->excess -= own->open_excess;
    own->wrong_step = own->open_excess > 0 && !own->is_named ? 0 : own->wrong_step;
    own->usual += (own->last - own->usual) / (own->is_last_wrong || own->reports == 1 ? 1 : USUAL_REPORTS);
    own->largest_ns = own->last >= own->largest || own->largest_ns == 0 ? own->last_ns : own->largest_ns;
    own->largest = fmax(own->largest, own->last);
    counts->earlier[learner_of(counts, m)].largest = own->largest;
    counts->earlier[learner_of(counts, m)].usual = own->usual;
}

/* Decides on the last reports, now that the next one has `each` tokens per step over `steps`. Batches of varying length
 * may grow a few times in a row by chance. */
static void confirm(struct sy_counts *counts, uint32_t m, double each, double steps)
{
    struct sy_count *own = &counts->members[m];
    if (own->open_reports == 1 && !own->is_named && each <= JUMP * own->largest &&
        own->last <= SINGLE_JUMP * own->largest) {
        own->is_last_wrong = false; /* A running total would not have fallen again. */
    }
    if (each - own->last >= GROWTH_SHARE * own->usual * (steps + 1) / 2) {
        if (own->open_reports < OPEN_REPORTS) {
            return;
        }
    } else if (!own->is_last_wrong || is_explained(own, each)) {
        believe(counts, m);
        own->open_excess = 0;
    }
    if (own->open_excess > 0 && !own->is_named) {
        char text[DL_WIRE_TEXT_MAX];
        own->is_named = true;
        describe(counts, m, text, sizeof text);
        sy_queue_note(counts->roster->shard->queue, true, "%s", text);
    }
    own->open_excess = own->open_reports = 0;
}

static void take(struct sy_counts *counts, uint32_t m, uint64_t step, uint64_t tokens, uint64_t step_ns)
{
    struct sy_count *own = &counts->members[m];
    bool was_restored = own->is_restored;
    own->is_restored = false;
    if (tokens <= own->tokens) {
        own->step = DL_MAX(own->step, step);
        return;
    }
    uint64_t more = tokens - own->tokens;
    double steps = step > own->step ? (double)(step - own->step) : 1, each = (double)more / steps;
    own->step = DL_MAX(own->step, step);
    own->tokens = tokens;
    if (was_restored) { /* What was counted may lag behind, so this says nothing about single steps. */
        bool is_believed = own->usual == 0 || (double)more <= JUMP * own->usual * (double)own->step;
        own->excess = is_believed ? 0 : more - (uint64_t)(own->usual * steps);
        own->wrong_step = is_believed ? 0 : own->step;
        return;
    }
    if (own->last > 0) {
        confirm(counts, m, each, steps);
    }
    if (own->usual == 0) {
        own->largest = own->usual = each;
    }
    own->reports = DL_MIN(own->reports + 1, NEW_REPORTS);
    own->last = each;
    own->last_ns = (double)step_ns;
    own->is_last_wrong = each > JUMP * own->largest;
    if (own->is_last_wrong) {
        uint64_t excess = more - (uint64_t)(own->usual * steps);
        own->excess += excess;
        own->open_excess += excess;
        own->open_reports++;
        own->wrong_step = own->step;
        own->wrong_tokens = each;
    }
    own->is_named = own->is_named && own->step - own->wrong_step < NAMED_STEPS;
}

uint64_t sy_counts_believed(const struct sy_counts *counts, uint32_t m, uint64_t step, uint32_t steps, uint64_t tokens)
{
    const struct sy_count *own = &counts->members[m];
    if (own->wrong_step != 0 && step < own->wrong_step + steps) {
        tokens = DL_MIN(tokens, (uint64_t)fmin(ceil(own->usual * steps), 1e18));
    }
    return own->excess > 0 && step <= own->step ? DL_MIN(tokens, own->tokens - own->excess) : tokens;
}

static void correct(const struct sy_counts *counts, uint32_t m, uint64_t step, uint64_t *tokens,
                    struct dl_wire_fragment *fragments, uint32_t count)
{
    *tokens -= DL_MIN(*tokens, counts->members[m].excess);
    for (struct dl_wire_fragment *one = fragments; one < fragments + count; one++) {
        one->tokens = sy_counts_believed(counts, m, step, one->steps, one->tokens);
    }
}

const struct dl_wire_hello *sy_counts_hello(struct sy_counts *counts, uint32_t m, const struct dl_wire_hello *hello,
                                            struct dl_wire_hello *copy)
{
    take(counts, m, hello->step, hello->tokens, 0);
    if (counts->members[m].excess == 0) {
        return hello;
    }
    *copy = *hello;
    correct(counts, m, copy->step, &copy->tokens, copy->fragments, copy->fragment_count);
    return copy;
}

const struct dl_wire_meta *sy_counts_meta(struct sy_counts *counts, uint32_t m, const struct dl_wire_meta *meta,
                                          struct dl_wire_meta *copy)
{
    take(counts, m, meta->step, meta->tokens, meta->step_ns);
    if (counts->members[m].excess == 0) {
        return meta;
    }
    *copy = *meta;
    correct(counts, m, copy->step, &copy->tokens, copy->fragments, copy->fragment_count);
    return copy;
}

bool sy_counts_text(const struct sy_counts *counts, char *text, size_t size)
{
    for (uint32_t m = 0; m < counts->roster->end; m++) {
        if (counts->members[m].is_named) {
            describe(counts, m, text, size);
            return true;
        }
    }
    return false;
}
