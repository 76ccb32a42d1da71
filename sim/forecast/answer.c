/* Runs the simulations that answer a question (answer.h). */
#include "sim/forecast/answer.h"

#include <math.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "sim/plan/budget.h"

#define HOURS_A_DAY 24
#define CURVE_DAYS 5

const double sim_rate_factors[SIM_RATES] = {0.125, 0.25, 0.5, 1, 2, 4, 8};

/* The protocol is simulated for every number of learners, and once more with the advised settings. */
static struct sim_plan plan_for(const struct sim_question *question, uint32_t learners)
{
    struct sim_plan plan = question->plan;
    double all = sim_question_most_learners(question);
    for (uint32_t i = 0; i < question->learner_count; i++) {
        all += question->learners[i];
    }
    plan.protocol_share = learners / all;
    return plan;
}

/* Bit/s of one learner's pushes. */
static double push_bits(const struct sim_plan *plan, const struct sim_advice *advice)
{
    return 8 * plan->parameters / DL_BLOCK * (double)dl_codec_block_bytes(advice->compression) /
           (advice->interval * plan->pools[0].chips.step_seconds);
}

static enum dl_rc run_row(struct sim_answer *answer, enum sim_form form, uint32_t learners, struct dl_err *err)
{
    struct sim_row *row = &answer->rows[answer->count++];
    *row = (struct sim_row){.form = form, .learners = learners};
    struct sim_plan plan = plan_for(answer->question, learners);
    enum dl_rc rc = sim_plan_run(&plan, form, learners, &row->result, err);
    if (rc == DL_OK && form == SIM_DECOUPLED) {
        struct sim_advice advice;
        sim_advise_exchange(&plan, learners, &advice);
        row->result.traffic_bits = advice.is_tuned ? push_bits(&plan, &advice) : row->result.traffic_bits;
    }
    return rc;
}

/* How much is merged with the advised settings. */
static enum dl_rc try_advice(struct sim_answer *answer, struct dl_err *err)
{
    struct dl_spec spec = *answer->question->plan.spec;
    struct sim_plan plan = plan_for(answer->question, answer->chosen->learners);
    struct sim_result result;
    answer->advised_merged = answer->chosen->result.merged;
    if (!answer->advice.is_changed) {
        return DL_OK;
    }
    spec.sync.interval = answer->advice.interval;
    spec.sync.fragments = answer->advice.fragments;
    spec.sync.overlap = answer->advice.overlap;
    spec.sync.compression = answer->advice.compression;
    spec.sync.broadcast_compression = answer->advice.broadcast;
    plan.spec = &spec;
    enum dl_rc rc = sim_plan_run(&plan, SIM_DECOUPLED, answer->chosen->learners, &result, err);
    answer->advised_merged = result.merged;
    return rc;
}

/* One pool alone: what counts is the work of all accelerators, also of those that do nothing then. Within a pool the
 * links between machines count, which are no limit, instead of those on the way out. */
static enum dl_rc run_alone(const struct sim_plan *all, uint32_t pool, double *goodput, struct dl_err *err)
{
    struct sim_plan plan = *all;
    struct sim_result result;
    double capacity = 0;
    for (uint32_t i = 0; i < all->pool_count; i++) {
        capacity += all->pools[i].chips.chips * all->pools[i].speed *
                    sim_capacity_mean(&all->pools[i].chips, all->seconds, false);
    }
    plan.pools[0] = all->pools[pool];
    plan.pools[0].link_bits = plan.pools[0].site_bits = plan.pools[0].latency_seconds = 0;
    plan.pool_count = 1;
    enum dl_rc rc = sim_plan_run(&plan, SIM_ELASTIC, 1, &result, err);
    *goodput = capacity > 0 ? result.goodput * result.capacity / capacity : 0;
    return rc;
}

static enum dl_rc try_alone(struct sim_answer *answer, struct dl_err *err)
{
    const struct sim_plan *plan = &answer->question->plan;
    enum dl_rc rc = DL_OK;
    answer->alone.is_asked = plan->pool_count > 1;
    for (uint32_t i = 0; i < plan->pool_count && plan->pool_count > 1 && rc == DL_OK; i++) {
        double goodput = 0;
        rc = run_alone(plan, i, &goodput, err);
        if (rc == DL_OK && goodput > answer->alone.goodput) {
            answer->alone.pool = i;
            answer->alone.goodput = goodput;
        }
    }
    answer->rival_goodput = answer->rival == NULL ? 0 : fmax(answer->rival->result.goodput, answer->alone.goodput);
    return rc;
}

enum dl_rc sim_answer_make(const struct sim_question *question, struct sim_answer *out, struct dl_err *err)
{
    *out = (struct sim_answer){.question = question};
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; i < question->learner_count && rc == DL_OK; i++) {
        rc = run_row(out, SIM_DECOUPLED, question->learners[i], err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    out->chosen = sim_shape_choose(&question->plan, sim_question_costs(question), out->rows, out->count);
    for (int form = SIM_STREAMING; form >= 0 && rc == DL_OK; form--) {
        rc = run_row(out, (enum sim_form)form, out->chosen->learners, err);
        const struct sim_row *row = &out->rows[out->count - 1];
        bool is_rival = row->form < SIM_DILOCO;
        out->rival =
            is_rival && (out->rival == NULL || row->result.goodput > out->rival->result.goodput) ? row : out->rival;
    }
    if (rc == DL_OK) {
        sim_advise_exchange(&question->plan, out->chosen->learners, &out->advice);
        rc = try_advice(out, err);
    }
    if (rc == DL_OK) {
        rc = try_alone(out, err);
    }
    return rc;
}

double sim_useful_share(const struct sim_answer *answer, const struct sim_row *row)
{
    return sim_shape_useful(&answer->question->plan, sim_question_costs(answer->question), row);
}

void sim_shape_text(const struct sim_answer *answer, char out[SIM_REASON_MAX])
{
    const struct sim_plan *plan = &answer->question->plan;
    uint32_t learners = answer->chosen->learners, machines = 0;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        machines += plan->pools[i].chips.slices;
    }
    bool fits = learners <= sim_shape_learners_max(plan, sim_question_costs(answer->question));
    snprintf(out, SIM_REASON_MAX, "%u learner%s of %s%u machine%s%s", learners, learners == 1 ? "" : "s",
             machines % learners == 0 ? "" : "at least ", machines / learners, machines / learners == 1 ? "" : "s",
             fits ? "" : " (too few for this model's memory; see --memory)");
}

double sim_syncer_bits(const struct sim_answer *answer)
{
    return answer->chosen->learners * push_bits(&answer->question->plan, &answer->advice);
}

bool sim_rival_is_alone(const struct sim_answer *answer)
{
    return answer->alone.is_asked && answer->alone.goodput >= answer->rival_goodput;
}

double sim_gain(const struct sim_answer *answer)
{
    return answer->rival_goodput < SIM_GOODPUT_MIN ? NAN : answer->chosen->result.goodput / answer->rival_goodput;
}

enum dl_rc sim_answer_curves(const struct sim_answer *answer, struct sim_curve out[SIM_CURVES], struct dl_err *err)
{
    static const struct sim_curve curves[SIM_CURVES] = {{.name = "Decoupled DiLoCo", .form = SIM_DECOUPLED},
                                                        {.name = "elastic data-parallel", .form = SIM_ELASTIC},
                                                        {.name = "data-parallel", .form = SIM_DATA_PARALLEL}};
    for (int c = 0; c < SIM_CURVES; c++) {
        out[c] = curves[c];
        for (int r = 0; r < SIM_RATES; r++) {
            struct sim_plan plan = answer->question->plan;
            struct sim_result result;
            plan.seconds = fmin(plan.seconds, CURVE_DAYS * 86400.0);
            for (uint32_t i = 0; i < plan.pool_count; i++) {
                plan.pools[i].chips.between_seconds /= sim_rate_factors[r];
            }
            plan.seconds = sim_budget_seconds(&plan, answer->chosen->learners);
            plan.skips_protocol = true;
            bool is_alone = out[c].form == SIM_ELASTIC && sim_rival_is_alone(answer);
            enum dl_rc rc = is_alone ? run_alone(&plan, answer->alone.pool, &result.goodput, err)
                                     : sim_plan_run(&plan, out[c].form, answer->chosen->learners, &result, err);
            if (rc != DL_OK) {
                return rc;
            }
            out[c].goodput[r] = result.goodput;
        }
    }
    return DL_OK;
}

/* Capacity that is not there is not paid for. */
double sim_price_a_day(const struct sim_answer *answer)
{
    const struct sim_plan *plan = &answer->question->plan;
    double price = 0;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        price += HOURS_A_DAY * sim_question_value(answer->question, i, SIM_PRICE) * plan->pools[i].chips.chips *
                 sim_capacity_mean(&plan->pools[i].chips, plan->seconds, false);
    }
    return price;
}

double sim_useful_price(const struct sim_answer *answer, const struct sim_row *row)
{
    double useful = HOURS_A_DAY * row->result.goodput * row->result.capacity;
    return useful > 0 ? sim_price_a_day(answer) / useful : 0;
}

double sim_tokens_per_second(const struct sim_answer *answer, const struct sim_row *row)
{
    const struct sim_question *question = answer->question;
    double step = sim_question_value(question, 0, SIM_STEP);
    return question->run_name == NULL
               ? 0
               : (double)question->run.past.step_tokens / step * row->result.goodput * row->result.capacity;
}
