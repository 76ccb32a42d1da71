/* sy_counts: replaces counts of tokens that jump far beyond a learner's earlier ones.
 *
 * A script that passes its running total to `step` would get all of the weight and spend the budget at once. So a step
 * with over 32 times the tokens of the process's largest one counts as a usual one, in everything that the learner
 * reports. The rest of the core sees only the corrected numbers.
 *
 * A larger batch differs from a running total: the next step is not larger by yet another batch. Such a count is
 * *confirmed*, and only confirmed counts raise the limit. One that was beyond the limit is then believed after all, if
 * its step took longer in proportion, or if the process is new, as after a resize. A single step of up to 256 times
 * the largest one is also believed if the next count is within the limit, since a running total never falls. */
#ifndef DL_SYNCER_CORE_COUNTS_H
#define DL_SYNCER_CORE_COUNTS_H

#include "syncer/core/members/roster.h"

struct sy_count {
    uint64_t step, tokens; /* As last reported. */
    uint64_t excess;       /* The part of `tokens` that is not believed. */
    double largest, usual; /* Confirmed tokens per step; 0: unknown. */
    double largest_ns;     /* How long the largest step took; 0: unknown. */
    double last, last_ns;  /* The same for the last report with tokens, which awaits its confirmation. */
    bool is_last_wrong;
    uint64_t open_excess;  /* The part of `excess` that may yet be believed, */
    uint32_t open_reports; /* from so many reports. */
    uint32_t reports;      /* With tokens, while the process counts as new. */
    uint64_t wrong_step;   /* The last step whose count was not believed; 0: none. */
    double wrong_tokens;   /* That count. */
    bool is_restored;      /* It has not reported to this syncer process. */
    bool is_named;
};

struct sy_counts {
    const struct sy_roster *roster;
    struct sy_count *members;
    struct {
        double largest, usual;
    } earlier[DL_SPEC_LEARNERS_MAX]; /* By learner id, for its next process. */
};

void sy_counts_assign(struct sy_counts *counts, uint32_t m);
void sy_counts_restore(struct sy_counts *counts, uint32_t m, const struct sy_core_incarnation *from);
void sy_counts_leave(struct sy_counts *counts, uint32_t m);
/* Each returns the message as it is believed: the given one, or `copy`. */
const struct dl_wire_hello *sy_counts_hello(struct sy_counts *counts, uint32_t m, const struct dl_wire_hello *hello,
                                            struct dl_wire_hello *copy);
const struct dl_wire_meta *sy_counts_meta(struct sy_counts *counts, uint32_t m, const struct dl_wire_meta *meta,
                                          struct dl_wire_meta *copy);
/* The believed part of the `tokens` that the member says it has trained in the `steps` up to `step`. */
uint64_t sy_counts_believed(const struct sy_counts *counts, uint32_t m, uint64_t step, uint32_t steps, uint64_t tokens);
/* Describes a learner whose counts were lately not believed. Returns false if there is none. */
bool sy_counts_text(const struct sy_counts *counts, char *text, size_t size);

#endif
