/* op_evidence: whether a learner with a new template trains grossly worse than those that it replaces, judged by what
 * the syncers report.
 *
 * Losses differ between data sources and drift over time, so a small difference says nothing about an edit. Only steps
 * and pushes count, so a learner that is still loading, or has paused, gets no verdict however long that takes.
 *
 * Pure: no I/O, no clock. Owned by the planner. */
#ifndef OP_RECONCILE_EVIDENCE_H
#define OP_RECONCILE_EVIDENCE_H

#include <stdbool.h>
#include <stdint.h>

#define OP_EVIDENCE_LOSSES 16

struct op_delivery {          /* What a learner's current process has delivered. */
    uint64_t merged, refused; /* Pushes, of one fragment each. */
    bool has_loss;
    double loss; /* The latest that it has reported. */
};

struct op_evidence {           /* One process of a learner. All zero at first. */
    uint64_t first_step, step; /* When it was first and last observed. */
    struct op_delivery delivery;
    uint32_t samples; /* Losses so far. The newest are kept. */
    uint64_t sampled_step;
    float losses[OP_EVIDENCE_LOSSES];
};

void op_evidence_observe(struct op_evidence *evidence, uint64_t step, const struct op_delivery *delivery);
double op_evidence_mean_loss(const struct op_evidence *evidence);

struct op_baseline { /* The worst that some learners have shown. All zero: nothing. */
    bool has_loss;
    double loss, loss_limit; /* The highest mean, and what would be far higher. */
    double refused_share;
};

void op_baseline_add(struct op_baseline *baseline, const struct op_evidence *evidence);

enum op_verdict { OP_VERDICT_OPEN, OP_VERDICT_GOOD, OP_VERDICT_REFUSED, OP_VERDICT_HIGH_LOSS };

/* `fragments` is the pushes of one interval. `baseline` NULL: the learner only has to take steps. */
enum op_verdict op_evidence_judge(const struct op_evidence *evidence, const struct op_baseline *baseline,
                                  uint32_t fragments);

#endif
