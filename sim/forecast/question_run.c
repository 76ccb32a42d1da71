/* Puts into a question what a finished run measured (question.h): how long steps and pushes took, and how often and for
 * how long its learners were lost. One learner of the run stands for one machine with one accelerator. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "sim/forecast/question.h"

#define SAME_SPEED 1.25 /* Learners whose steps take up to so many times as long are of one kind. */

enum dl_rc sim_question_read_run(struct sim_question *question, const char *folder, struct dl_err *err)
{
    if (question->run_name != NULL) {
        return dl_err_set(err, DL_EINVAL, "%s: another run was named before", folder);
    }
    enum dl_rc rc = sim_past_run_read(folder, &question->run, err);
    question->run_name = rc == DL_OK ? folder : NULL;
    return rc;
}

/* Times between losses count a learner's whole life, as --mtbi does. Who did not come back was not wanted any more. */
static void measure_losses(struct sim_question *question)
{
    const struct sim_past *past = &question->run.past;
    double away = 0;
    uint32_t back = 0;
    for (uint32_t i = 0; i < past->loss_count; i++) {
        bool is_back = past->losses[i].away_seconds >= 0;
        away += is_back ? past->losses[i].away_seconds : 0;
        back += is_back ? 1 : 0;
    }
    if (back > 0) {
        question->measured[SIM_MTBI] = question->run.alive_seconds / back;
        question->measured[SIM_RETURN] = away / back;
        question->measured[SIM_RESCALE] = past->takeover_seconds;
    }
}

/* A push's time tells the link's rate for fragments of this size. For those of another model it says nothing: small
 * ones are on their way for as long as an answer takes. */
static void measure_link(struct sim_question *question)
{
    const struct dl_sync_spec *sync = &question->run.spec->sync;
    bool is_same = isnan(question->said[SIM_PARAMETERS]) && question->spec == NULL;
    if (is_same && question->run.push_seconds > 0) {
        double blocks = question->run.parameters / DL_MAX(sync->fragments, 1u) / DL_BLOCK;
        question->measured[SIM_LINK] =
            8 * blocks * (double)dl_codec_block_bytes(sync->compression) / question->run.push_seconds;
    }
}

static int by_size(const void *a, const void *b)
{
    double one = *(const double *)a, other = *(const double *)b;
    return (one > other) - (one < other);
}

/* Steps of the fastest learners are those of speed 1. Where others are much slower, each kind becomes a pool, with as
 * large a part of the machines as it had of the run's. */
static void measure_steps(struct sim_question *question, double machines)
{
    const struct sim_past *past = &question->run.past;
    double steps[SIM_LEARNERS_MAX] = {0}, first = 0;
    uint32_t count = 0, kinds = 0, sizes[SIM_LEARNERS_MAX] = {0};
    double sums[SIM_LEARNERS_MAX] = {0};
    for (uint32_t n = 0; n < past->learners; n++) {
        steps[count] = past->learner[n].step_seconds;
        count += past->learner[n].step_seconds > 0 ? 1 : 0;
    }
    qsort(steps, count, sizeof *steps, by_size);
    for (uint32_t i = 0; i < count; i++) {
        if (kinds == 0 || (steps[i] > SAME_SPEED * first && kinds < SIM_POOLS_MAX)) {
            first = steps[i];
            kinds++;
        }
        sums[kinds - 1] += steps[i];
        sizes[kinds - 1]++;
    }
    question->measured[SIM_STEP] = sums[0] / DL_MAX(sizes[0], 1u);
    if (kinds < 2 || question->pool_count > 0 || machines < kinds || !isnan(question->said[SIM_SPEED])) {
        return;
    }
    for (uint32_t k = 0; k < kinds; k++) {
        struct sim_asked_pool *pool = &question->pools[question->pool_count++];
        pool->said[SIM_SPEED] = question->measured[SIM_STEP] / (sums[k] / sizes[k]);
        pool->said[SIM_CHIPS] = fmax(round(machines * sizes[k] / count), 1);
        snprintf(pool->name, sizeof pool->name, "%.2gx", pool->said[SIM_SPEED]);
    }
}

void sim_question_measure(struct sim_question *question)
{
    uint32_t most = 0;
    for (uint32_t i = 0; i < question->learner_count; i++) {
        most = DL_MAX(most, question->learners[i]);
    }
    if (question->pool_count == 0) { /* Else each pool has to say its own. */
        question->measured[SIM_CHIPS] = most > 0 ? most : question->run.past.learners;
    }
    question->measured[SIM_MACHINE] = 1;
    question->measured[SIM_PARAMETERS] = question->run.parameters;
    double machines = question->pools[0].capacity != NULL ? question->pools[0].said[SIM_CHIPS]
                                                          : sim_question_value(question, 0, SIM_CHIPS);
    if (question->learner_count == 0 && question->pool_count == 0 && machines <= SIM_PLAN_LEARNERS_MAX) {
        question->learners[question->learner_count++] = (uint32_t)machines; /* Each is a learner, as in the run. */
    }
    measure_steps(question, question->pools[0].capacity != NULL ? 0 : machines);
    measure_losses(question);
    measure_link(question);
}
