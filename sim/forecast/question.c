/* The table of what can be said, and the plan that is made of it (question.h). */
#include "sim/forecast/question.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/spec/model_config.h"
#include "sim/faults.h"
#include "sim/plan/budget.h"

#define YEAR (365.25 * 86400)
#define DAY 86400.0
#define CYCLES_MIN 20 /* Fewer steps, or repairs of a machine, in a row give no useful average. */
#define DAYS_MAX 3653
#define STEPS 500000 /* Unless somebody says for how long, no more are looked at: the answer should come soon. */

const struct sim_field_info sim_fields[SIM_FIELDS] = {
    [SIM_CHIPS] = {"chips", "N", "total number of accelerators", SIM_UNIT_COUNT, NAN, false},
    [SIM_SPEED] = {"speed", "N", "relative speed of the accelerators", SIM_UNIT_COUNT, 1, false},
    [SIM_MACHINE] = {"machine", "N", "accelerators that fail and return together", SIM_UNIT_COUNT, 8, true},
    [SIM_MTBI] = {"mtbi", "TIME", "mean time between interruptions of one accelerator", SIM_UNIT_SECONDS, YEAR, true},
    [SIM_RETURN] = {"return", "TIME", "mean time until a lost machine is repaired or replaced", SIM_UNIT_SECONDS, 600,
                    true},
    [SIM_RESCALE] = {"rescale", "TIME", "time to restart or resize after the set of machines changes", SIM_UNIT_SECONDS,
                     60, true},
    [SIM_WHOLE] = {"whole", NULL, "a learner that loses a machine waits for it and restarts (the default)",
                   SIM_UNIT_FLAG, 1, false},
    [SIM_MIN_MACHINES] = {"min-machines", "N", "with --elastic: fewest machines on which a learner trains",
                          SIM_UNIT_COUNT, 1, false},
    [SIM_MACHINE_STEP] = {"machine-step", "N", "with --elastic: machines by which a learner shrinks and grows",
                          SIM_UNIT_COUNT, 1, false},
    [SIM_SETTLE] = {"settle", "TIME", "with --elastic: time from a machine's return until its learner grows",
                    SIM_UNIT_SECONDS, 15, false},
    [SIM_LINK] = {"link", "N", "bandwidth of each learner in bit/s [unlimited]", SIM_UNIT_COUNT, 0, true},
    [SIM_SITE_LINK] = {"site-link", "N", "bandwidth shared by the learners of a pool in bit/s [unlimited]",
                       SIM_UNIT_COUNT, 0, false},
    [SIM_LATENCY] = {"latency", "TIME", "one-way latency between a learner and the syncer", SIM_UNIT_SECONDS, 0, false},
    [SIM_PRICE] = {"price", "N", "price per accelerator-hour", SIM_UNIT_COUNT, 0, false},
    [SIM_STAYS] = {"stays", "TIME", "spot capacity: mean time until the whole pool is reclaimed", SIM_UNIT_SECONDS, 0,
                   false},
    [SIM_GONE] = {"gone", "TIME", "spot capacity: mean time until the pool returns", SIM_UNIT_SECONDS, 3600, false},
    [SIM_STEP] = {"step", "TIME", "duration of an inner step at speed 1", SIM_UNIT_SECONDS, 10, true},
    [SIM_PARAMETERS] = {"parameters", "N", "number of model parameters", SIM_UNIT_COUNT, 7e9, true},
    [SIM_MEMORY] = {"memory", "N", "memory per accelerator, in bytes (B is a billion)", SIM_UNIT_COUNT, 80e9, true},
    [SIM_DOUBLING_COST] = {"doubling-cost", "N", "percent of the tokens wasted by twice the learners or interval",
                           SIM_UNIT_COUNT, 1, true},
    [SIM_DAYS] = {"days", "N", "days to simulate; shortened if they hold too many events", SIM_UNIT_COUNT, 30, false},
    [SIM_SEED] = {"seed", "N", "random seed", SIM_UNIT_COUNT, 1, false},
    [SIM_QUIET_PAUSES] = {"quiet-pauses", NULL, "no failures while a learner is stalled; matches the paper's figures",
                          SIM_UNIT_FLAG, 0, false},
};

static const char default_job[] = "{\"apiVersion\": \"diloco.dev/v1alpha1\", \"kind\": \"DecoupledDiLoCoJob\", "
                                  "\"metadata\": {\"name\": \"plan\"}, \"spec\": {\"training\": {\"tokenBudget\": 1, "
                                  "\"data\": {\"paths\": [\"x\"]}}}}";

void sim_question_init(struct sim_question *question)
{
    *question = (struct sim_question){0};
    for (int field = 0; field < SIM_FIELDS; field++) {
        question->said[field] = question->measured[field] = NAN;
    }
    for (uint32_t i = 0; i < SIM_POOLS_MAX; i++) {
        for (int field = 0; field < SIM_POOL_FIELDS; field++) {
            question->pools[i].said[field] = NAN;
        }
    }
}

void sim_question_release(struct sim_question *question)
{
    for (uint32_t i = 0; i < SIM_POOLS_MAX; i++) {
        free(dl_take(question->pools[i].capacity));
    }
    dl_spec_free(dl_take(question->spec));
    sim_past_run_release(&question->run);
}

/* --- what was said ------------------------------------------------------------------------------------------------ */

bool sim_question_say(struct sim_question *question, enum sim_field field, const char *text)
{
    double *said = &question->said[field];
    switch (sim_fields[field].unit) {
    case SIM_UNIT_COUNT: return dl_count_parse(text, said);
    case SIM_UNIT_SECONDS: return dl_seconds_parse(text, said);
    case SIM_UNIT_FLAG: *said = 1; return true;
    }
    return false;
}

bool sim_question_say_learners(struct sim_question *question, const char *text)
{
    question->learner_count = 0;
    for (const char *at = text; *at != 0;) {
        char *end = NULL;
        unsigned long value = strtoul(at, &end, 10);
        if (end == at || value < 1 || value > SIM_PLAN_LEARNERS_MAX || question->learner_count == SIM_COUNTS_MAX ||
            (*end != ',' && *end != 0)) {
            return false;
        }
        question->learners[question->learner_count++] = (uint32_t)value;
        at = *end == ',' ? end + 1 : end;
    }
    return question->learner_count > 0;
}

bool sim_question_say_speeds(struct sim_question *question, const char *text)
{
    char *end = NULL;
    for (const char *at = text; *at != 0; at = *end == ',' ? end + 1 : end) {
        double speed = strtod(at, &end);
        size_t length = 0;
        char count[DL_QUANTITY_MAX] = "";
        if (end == at || !(speed > 0) || strncmp(end, "x:", 2) != 0 || question->pool_count == SIM_POOLS_MAX ||
            (length = strcspn(end + 2, ",")) >= sizeof count) {
            return false;
        }
        memcpy(count, end + 2, length);
        end += 2 + length;
        struct sim_asked_pool *pool = &question->pools[question->pool_count++];
        snprintf(pool->name, sizeof pool->name, "%gx", speed);
        pool->said[SIM_SPEED] = speed;
        if (!dl_count_parse(count, &pool->said[SIM_CHIPS])) {
            return false;
        }
    }
    return question->pool_count > 0;
}

double sim_question_value(const struct sim_question *question, uint32_t pool, enum sim_field field)
{
    if (field < SIM_POOL_FIELDS && !isnan(question->pools[pool].said[field])) {
        return question->pools[pool].said[field];
    }
    if (!isnan(question->said[field])) {
        return question->said[field];
    }
    if (!isnan(question->measured[field])) {
        return question->measured[field];
    }
    double otherwise = sim_fields[field].otherwise;
    if (field == SIM_DAYS) {
        return fmin(otherwise, STEPS * sim_question_value(question, pool, SIM_STEP) / DAY);
    }
    return field == SIM_MACHINE ? fmin(otherwise, sim_question_value(question, pool, SIM_CHIPS)) : otherwise;
}

static bool is_said(const struct sim_question *question, enum sim_field field)
{
    bool is = !isnan(question->said[field]);
    for (uint32_t i = 0; i < question->pool_count && field < SIM_POOL_FIELDS; i++) {
        is = is || !isnan(question->pools[i].said[field]);
    }
    return is;
}

bool sim_question_is_measured(const struct sim_question *question, enum sim_field field)
{
    return !isnan(question->measured[field]) && !is_said(question, field);
}

bool sim_question_is_assumed(const struct sim_question *question, enum sim_field field)
{
    return isnan(question->measured[field]) && !is_said(question, field);
}

const char *sim_rate_text(double bits_per_second, char out[DL_QUANTITY_MAX])
{
    static const char units[] = "kMG";
    int unit = 0;
    double value = bits_per_second / 1e3;
    for (; value >= 999.5 && units[unit + 1] != 0; unit++) {
        value /= 1e3;
    }
    snprintf(out, DL_QUANTITY_MAX, "%.3g %cbit/s", value, units[unit]);
    return out;
}

const char *sim_question_text(const struct sim_question *question, uint32_t pool, enum sim_field field,
                              char out[DL_QUANTITY_MAX])
{
    double value = sim_question_value(question, pool, field);
    if ((field == SIM_LINK || field == SIM_SITE_LINK) && value == 0) {
        snprintf(out, DL_QUANTITY_MAX, "no limit");
        return out;
    }
    if (field == SIM_MEMORY) {
        snprintf(out, DL_QUANTITY_MAX, "%gG", value / 1e9);
        return out;
    }
    if (field == SIM_LINK || field == SIM_SITE_LINK) {
        return sim_rate_text(value, out);
    }
    return sim_fields[field].unit == SIM_UNIT_SECONDS ? dl_seconds_text(value, out) : dl_count_text(value, out);
}

/* --- making the plan ---------------------------------------------------------------------------------------------- */

static enum dl_rc fail(const struct sim_question *question, uint32_t pool, enum sim_field field, const char *why,
                       struct dl_err *err)
{
    const char *name = question->pools[pool].name, *dot = name[0] != 0 ? "." : "";
    double value = sim_question_value(question, pool, field);
    return isnan(value) ? dl_err_set(err, DL_EINVAL, "%s%s%s: %s", name, dot, sim_fields[field].name, why)
                        : dl_err_set(err, DL_EINVAL, "%s%s%s: %g; %s", name, dot, sim_fields[field].name, value, why);
}

/* Spot capacity comes and goes as a whole, after random times. */
static enum dl_rc draw_capacity(struct sim_question *question, uint32_t index, double seconds, struct dl_err *err)
{
    struct sim_asked_pool *pool = &question->pools[index];
    double stays = sim_question_value(question, index, SIM_STAYS), gone = sim_question_value(question, index, SIM_GONE);
    if (pool->capacity != NULL || stays <= 0) {
        return DL_OK;
    }
    pool->capacity = calloc(SIM_PERIODS_MAX, sizeof *pool->capacity);
    if (pool->capacity == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the capacity of a pool");
    }
    struct dl_rng rng;
    dl_rng_init(&rng, (uint64_t)sim_question_value(question, 0, SIM_SEED), dl_rng_stream("capacity", index, 0));
    double at = 0;
    while (at < seconds && pool->capacity_count < SIM_PERIODS_MAX) {
        bool is_there = pool->capacity_count % 2 == 0;
        pool->capacity[pool->capacity_count++] = (struct sim_capacity){.at = at, .share = is_there ? 1 : 0};
        at += sim_exponential(&rng, is_there ? stays : gone);
    }
    return DL_OK;
}

#define MACHINE_COUNT "it must be an integer from 1 to a million"

static bool is_machine_count(double value)
{
    return value >= 1 && value <= 1e6 && value == floor(value);
}

static enum dl_rc check_pool(const struct sim_question *question, uint32_t i, struct dl_err *err)
{
    const struct {
        enum sim_field field;
        bool is_wrong;
        const char *why;
    } rules[] = {
        {SIM_DAYS, question->plan.seconds > DAYS_MAX * DAY, "ten years are enough"},
        {SIM_SEED, sim_question_value(question, i, SIM_SEED) >= 0x1p64, "it must fit into 64 bits"},
        {SIM_CHIPS, !(sim_question_value(question, i, SIM_CHIPS) >= 1),
         "say how many accelerators there are, as in diloco sim --chips 4096 --mtbi 2y"},
        {SIM_MACHINE, !(sim_question_value(question, i, SIM_MACHINE) >= 1), "a machine has at least 1 accelerator"},
        {SIM_MACHINE, sim_question_value(question, i, SIM_MACHINE) > sim_question_value(question, i, SIM_CHIPS),
         "that is more than there are accelerators"},
        {SIM_MIN_MACHINES, !is_machine_count(sim_question_value(question, i, SIM_MIN_MACHINES)), MACHINE_COUNT},
        {SIM_MACHINE_STEP, !is_machine_count(sim_question_value(question, i, SIM_MACHINE_STEP)), MACHINE_COUNT},
        {SIM_MEMORY, !(sim_question_value(question, i, SIM_MEMORY) > 0), "it must be above 0, as in --memory 80G"},
        {SIM_DOUBLING_COST, !(sim_question_value(question, i, SIM_DOUBLING_COST) < 100), "it must be below 100"},
        {SIM_SPEED, !(sim_question_value(question, i, SIM_SPEED) > 0), "it must be above 0"},
        {SIM_MTBI, !(sim_question_value(question, i, SIM_MTBI) > 0), "it must be above 0"},
        {SIM_LINK, question->said[SIM_LINK] == 0 || question->pools[i].said[SIM_LINK] == 0,
         "nothing can be exchanged over it; leave it out where the link is no limit"},
        {SIM_SITE_LINK, question->said[SIM_SITE_LINK] == 0 || question->pools[i].said[SIM_SITE_LINK] == 0,
         "nothing can be exchanged over it; leave it out where the way out is no limit"}};
    for (size_t r = 0; r < DL_COUNT_OF(rules); r++) {
        if (rules[r].is_wrong) {
            return fail(question, i, rules[r].field, rules[r].why, err);
        }
    }
    return DL_OK;
}

static enum dl_rc make_pool(struct sim_question *question, uint32_t i, struct dl_err *err)
{
    enum dl_rc rc = check_pool(question, i, err);
    if (rc == DL_OK) {
        rc = draw_capacity(question, i, question->plan.seconds, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    double chips = sim_question_value(question, i, SIM_CHIPS), speed = sim_question_value(question, i, SIM_SPEED);
    question->plan.pools[i] = (struct sim_pool){
        .chips = {.chips = chips,
                  .slices = (uint32_t)fmin(ceil(chips / sim_question_value(question, i, SIM_MACHINE)), 1e6),
                  .between_seconds = sim_question_value(question, i, SIM_MTBI),
                  .step_seconds = sim_question_value(question, i, SIM_STEP) / speed,
                  .rescale_seconds = sim_question_value(question, i, SIM_RESCALE),
                  .return_seconds = sim_question_value(question, i, SIM_RETURN),
                  .return_shape = 1,
                  .is_elastic = sim_question_value(question, i, SIM_WHOLE) == 0,
                  .slices_min = (uint32_t)sim_question_value(question, i, SIM_MIN_MACHINES),
                  .slices_step = (uint32_t)sim_question_value(question, i, SIM_MACHINE_STEP),
                  .settle_seconds = sim_question_value(question, i, SIM_SETTLE),
                  .fails_while_standing = sim_question_value(question, i, SIM_QUIET_PAUSES) == 0,
                  .capacity = question->pools[i].capacity,
                  .capacity_count = question->pools[i].capacity_count},
        .speed = speed,
        .link_bits = sim_question_value(question, i, SIM_LINK),
        .site_bits = sim_question_value(question, i, SIM_SITE_LINK),
        .latency_seconds = sim_question_value(question, i, SIM_LATENCY)};
    return DL_OK;
}

/* What somebody says has an effect, or he is told why not. */
static enum dl_rc check_effects(const struct sim_question *question, struct dl_err *err)
{
    uint32_t pools = DL_MAX(question->pool_count, 1u);
    for (int field = 0; field < SIM_POOL_FIELDS; field++) {
        uint32_t of_their_own = 0;
        for (uint32_t i = 0; i < pools; i++) {
            of_their_own += isnan(question->pools[i].said[field]) ? 0 : 1;
        }
        if (!isnan(question->said[field]) && of_their_own == pools) {
            return dl_err_set(err, DL_EINVAL, "%s: %s, so what is said for all has no effect; leave one of them out",
                              sim_fields[field].name,
                              question->pool_count > 0 ? "each pool has its own" : "the file of --capacity says it");
        }
    }
    bool is_any_elastic = false;
    for (uint32_t i = 0; i < pools; i++) {
        is_any_elastic = is_any_elastic || sim_question_value(question, i, SIM_WHOLE) == 0;
    }
    for (int field = SIM_MIN_MACHINES; field <= SIM_SETTLE; field++) {
        if (!is_any_elastic && is_said(question, (enum sim_field)field)) {
            return dl_err_set(err, DL_EINVAL, "%s: only learners that shrink have it; add --elastic",
                              sim_fields[field].name);
        }
    }
    for (uint32_t i = 0; i < pools; i++) {
        bool stays = sim_question_value(question, i, SIM_STAYS) > 0, has_file = question->pools[i].capacity != NULL;
        bool is_gone = !isnan(question->said[SIM_GONE]) || !isnan(question->pools[i].said[SIM_GONE]);
        if (has_file && stays) {
            return fail(question, i, SIM_STAYS, "a file says already when accelerators are there", err);
        }
        if (is_gone && !stays && pools == 1) {
            return fail(question, i, SIM_GONE, "say for how long all of them are there, too: --stays 8h", err);
        }
    }
    return DL_OK;
}

struct sim_shape_costs sim_question_costs(const struct sim_question *question)
{
    return (struct sim_shape_costs){.memory_bytes = sim_question_value(question, 0, SIM_MEMORY),
                                    .doubling_cost = sim_question_value(question, 0, SIM_DOUBLING_COST) / 100};
}

/* Without a wish: 2, 4, 8, 16 and the smallest learners, as far as each holds the model and each pool gets one. */
static void choose_learners(struct sim_question *question)
{
    uint32_t of_pool[SIM_POOLS_MAX];
    uint32_t most =
        DL_MIN(sim_shape_learners_max(&question->plan, sim_question_costs(question)), (uint32_t)SIM_PLAN_LEARNERS_MAX);
    const uint32_t counts[] = {2, 4, 8, 16, most};
    if (question->learner_count > 0) {
        return;
    }
    for (size_t i = 0; i < DL_COUNT_OF(counts); i++) {
        bool is_new = counts[i] < most || (i + 1 == DL_COUNT_OF(counts) && most > 0);
        if (is_new && sim_plan_share(&question->plan, counts[i], of_pool)) {
            question->learners[question->learner_count++] = counts[i];
        }
    }
    if (question->learner_count == 0) {
        question->learners[question->learner_count++] = question->plan.pool_count;
    }
}

uint32_t sim_question_most_learners(const struct sim_question *question)
{
    uint32_t most = 1;
    for (uint32_t i = 0; i < question->learner_count; i++) {
        most = DL_MAX(most, question->learners[i]);
    }
    return most;
}

bool sim_question_is_rough(const struct sim_question *question)
{
    bool is_rough = false;
    for (uint32_t i = 0; i < question->plan.pool_count; i++) {
        const struct sim_chips_plan *chips = &question->plan.pools[i].chips;
        is_rough = is_rough || question->plan.seconds <
                                   CYCLES_MIN * (chips->step_seconds + chips->return_seconds + chips->rescale_seconds);
    }
    return is_rough;
}

static enum dl_rc fit_budget(struct sim_question *question, struct dl_err *err)
{
    struct sim_plan *plan = &question->plan;
    double seconds = sim_budget_seconds(plan, sim_question_most_learners(question));
    question->is_shortened = seconds < plan->seconds;
    plan->seconds = seconds;
    for (uint32_t i = 0; i < plan->pool_count && question->is_shortened; i++) {
        if (seconds < CYCLES_MIN * plan->pools[i].chips.step_seconds) {
            return fail(question, i, SIM_STEP,
                        "one step spans too many failures, capacity changes or steps of faster pools to simulate; "
                        "check --mtbi (it is per accelerator, and needs a unit, as in 1y), --stays and the speeds",
                        err);
        }
    }
    return DL_OK;
}

/* The job's first elastic pool gives the defaults for shrinking. Each of its pods counts as a machine. */
static void take_elastic_pool(struct sim_question *question)
{
    for (uint32_t i = 0; question->spec != NULL && i < question->spec->learners.pool_count; i++) {
        const struct dl_pool_spec *pool = &question->spec->learners.pools[i];
        if (pool->min_pods > 0 && pool->min_pods < pool->pods_per_learner) {
            question->measured[SIM_WHOLE] = 0;
            question->measured[SIM_MIN_MACHINES] = pool->min_pods;
            question->measured[SIM_MACHINE_STEP] = pool->pods_step;
            return;
        }
    }
}

enum dl_rc sim_question_make(struct sim_question *question, struct dl_err *err)
{
    take_elastic_pool(question);
    enum dl_rc rc = check_effects(question, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (question->spec != NULL && isnan(question->said[SIM_PARAMETERS])) {
        question->said[SIM_PARAMETERS] = (double)dl_model_parameters(&question->spec->training.model);
    }
    if (question->run_name != NULL) {
        sim_question_measure(question);
    } else if (question->spec == NULL) {
        rc = dl_spec_parse(default_job, sizeof default_job - 1, "defaults", &question->spec, NULL, err);
    }
    struct sim_plan *plan = &question->plan;
    *plan = (struct sim_plan){.pool_count = DL_MAX(question->pool_count, 1u),
                              .seconds = sim_question_value(question, 0, SIM_DAYS) * DAY,
                              .parameters = sim_question_value(question, 0, SIM_PARAMETERS),
                              .merge_seconds = question->run.past.merge_seconds,
                              .commit_seconds = question->run.past.commit_seconds,
                              .spec = question->spec != NULL ? question->spec : question->run.spec,
                              .seed = (uint64_t)fmod(sim_question_value(question, 0, SIM_SEED), 0x1p64)};
    for (uint32_t i = 0; i < plan->pool_count && rc == DL_OK; i++) {
        rc = make_pool(question, i, err);
    }
    if (rc == DL_OK) {
        rc = sim_plan_check(plan, err);
    }
    if (rc == DL_OK) {
        choose_learners(question);
        rc = fit_budget(question, err);
    }
    return rc;
}
