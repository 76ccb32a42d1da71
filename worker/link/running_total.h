/* wk_running_total: notices a trainer that passes all its tokens so far in place of those of one step.
 *
 * Syncers believe a trusted learner's counts, so such a trainer would take all of the weight and spend the budget at
 * once. A true count may jump too, but a running total then goes on growing by a whole batch at every step. So the
 * part of a count that is far beyond all earlier ones is held back while the counts keep growing, and is passed on
 * with the first step that does not. Pure. */
#ifndef DL_WORKER_LINK_RUNNING_TOTAL_H
#define DL_WORKER_LINK_RUNNING_TOTAL_H

#include <stdbool.h>
#include <stdint.h>

#define WK_RUNNING_TOTAL_STEPS 16 /* For so many steps the counts must grow. */

struct wk_running_total { /* All zero at first. */
    uint64_t last;        /* The last count that was not zero. */
    uint64_t largest;     /* Before the counts began to grow. */
    uint32_t growing;     /* Steps for which they have. */
    uint64_t checked;     /* The count from which the next growth is measured. */
    uint64_t held_back;
};

/* Takes a step's count, and sets it to what is reported now. Returns false if the counts are a running total. */
bool wk_running_total_check(struct wk_running_total *check, uint64_t *tokens);

#endif
