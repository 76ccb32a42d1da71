/* sim_answer: what the planner says to a question, before it is printed, written as JSON, or drawn as a page. */
#ifndef DL_FORECAST_ANSWER_H
#define DL_FORECAST_ANSWER_H

#include <stdio.h>

#include "sim/forecast/question.h"
#include "sim/plan/advice.h"

#define SIM_ROWS_MAX (SIM_FORMS + SIM_COUNTS_MAX)
#define SIM_GOODPUT_MIN 0.005 /* Less counts as no progress. */
#define SIM_RATES 7           /* Failure rates that the page shows. */

/* The best pool alone, with gradients exchanged in every step: what one would do without learners in several places. */
struct sim_alone {
    bool is_asked; /* False: there is only one pool. */
    uint32_t pool;
    double goodput; /* All accelerators count, also those that do nothing then. */
};

struct sim_answer {
    const struct sim_question *question; /* Borrowed. */
    struct sim_row rows[SIM_ROWS_MAX];   /* The decoupled form with each number of learners, then the others. */
    uint32_t count;
    const struct sim_row *chosen; /* Among the rows. */
    const struct sim_row *rival;  /* The best form that exchanges gradients in every step. */
    struct sim_alone alone;
    double rival_goodput; /* The better one of the two. */
    struct sim_advice advice;
    double advised_merged; /* Share that is merged with the advised settings. */
};

DL_MUST_CHECK enum dl_rc sim_answer_make(const struct sim_question *question, struct sim_answer *out,
                                         struct dl_err *err);

double sim_useful_share(const struct sim_answer *answer, const struct sim_row *row); /* See sim_shape_useful. */
void sim_shape_text(const struct sim_answer *answer, char out[SIM_REASON_MAX]);      /* "32 learners of 1 machine" */
double sim_syncer_bits(const struct sim_answer *answer); /* Bit/s of all pushes, with the advised settings. */

/* Whether the best synchronous choice is to use one pool only. */
bool sim_rival_is_alone(const struct sim_answer *answer);
/* The chosen row's goodput as a multiple of the rival's; NAN when the rival makes no progress. */
double sim_gain(const struct sim_answer *answer);

/* Goodput of some forms where accelerators are interrupted `factors` times as often. */
struct sim_curve {
    const char *name;
    enum sim_form form;
    double goodput[SIM_RATES];
};
#define SIM_CURVES 3
extern const double sim_rate_factors[SIM_RATES];
DL_MUST_CHECK enum dl_rc sim_answer_curves(const struct sim_answer *answer, struct sim_curve out[SIM_CURVES],
                                           struct dl_err *err);

/* Tokens that the form trains on, where a run has told how many a step is; else 0. */
double sim_tokens_per_second(const struct sim_answer *answer, const struct sim_row *row);

/* What an hour of a full-speed accelerator's useful work costs; 0: no price was said. */
double sim_useful_price(const struct sim_answer *answer, const struct sim_row *row);
double sim_price_a_day(const struct sim_answer *answer);

void sim_answer_print(const struct sim_answer *answer);
/* How the chosen row changes with each assumption. */
DL_MUST_CHECK enum dl_rc sim_answer_explain(const struct sim_answer *answer, struct dl_err *err);
void sim_answer_print_json(const struct sim_answer *answer);
/* One HTML file that needs nothing else. */
DL_MUST_CHECK enum dl_rc sim_answer_write_page(const struct sim_answer *answer, const char *path, struct dl_err *err);

#endif
