/* Answers `diloco sim --share`, which `diloco check --link` calls: the merged share of one job over given links. */
#ifndef DL_FORECAST_SHARE_H
#define DL_FORECAST_SHARE_H

#include "sim/forecast/question.h"

/* Makes the plan, with the job's learners and without failures, and prints the result in the format of `diloco check`.
 * DL_EINVAL: the text names the missing option. */
DL_MUST_CHECK enum dl_rc sim_share_print(struct sim_question *question, struct dl_err *err);

#endif
