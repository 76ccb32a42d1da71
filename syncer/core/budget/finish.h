/* The end of a job. It begins when the count (count.h) reaches the budget on every shard, or on request. Every fragment
 * is merged once more, and then everybody gets STOP. The job fails instead if the model is ruined (loss/losses.h), or
 * if its work does not get merged (stall.h). */
#ifndef DL_SYNCER_CORE_FINISH_H
#define DL_SYNCER_CORE_FINISH_H

#include "syncer/core/state.h"

void sy_finish_begin(struct sy_core *core, enum dl_stop_result result, const char *text);
void sy_finish_check_model(struct sy_core *core);  /* Fails the job at once if more training is of no use. */
void sy_finish_check_budget(struct sy_core *core); /* Begins to finish when a budget or the deadline is reached. */
void sy_finish_run(struct sy_core *core);          /* After every event while the job is finishing. */
void sy_finish_progress(struct sy_core *core, uint32_t local, uint32_t m); /* A transfer has moved. */
int64_t sy_finish_deadline(const struct sy_core *core);

#endif
