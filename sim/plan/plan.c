/* Runs the learners of each form side by side, and makes them wait where the form says so (plan.h). */
#include "sim/plan/plan.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "common/tensor/layout.h"
#include "sim/plan/protocol.h"

#define GRADIENT_BYTES 2.0         /* Gradients are exchanged in bf16, ... */
#define BACKWARD_SHARE (2.0 / 3.0) /* ... while the backward pass makes them, which is this part of a step. */
#define STEP_SECONDS_MIN 1e-6      /* Virtual time counts nanoseconds. */

struct ensemble {
    const struct sim_plan *plan;
    struct sim_chips_plan chips[SIM_PLAN_LEARNERS_MAX]; /* One learner's each. */
    struct sim_chips learners[SIM_PLAN_LEARNERS_MAX];
    double weights[SIM_PLAN_LEARNERS_MAX]; /* Accelerators of speed 1 that each of them is worth. */
    uint32_t pools[SIM_PLAN_LEARNERS_MAX]; /* Where they are; learners of a pool follow one another. */
    uint32_t count;
    double waited; /* Seconds, over all learners. */
};

static const struct {
    const char *name;
    bool has_learners;
} forms[SIM_FORMS] = {
    [SIM_DATA_PARALLEL] = {"data-parallel", false},     [SIM_ELASTIC] = {"elastic data-parallel", false},
    [SIM_FAULT_TOLERANT] = {"fault-tolerant DP", true}, [SIM_DILOCO] = {"DiLoCo", true},
    [SIM_STREAMING] = {"Streaming DiLoCo", true},       [SIM_DECOUPLED] = {"Decoupled DiLoCo", true},
};

const char *sim_form_name(enum sim_form form)
{
    return forms[form].name;
}

bool sim_form_has_learners(enum sim_form form)
{
    return forms[form].has_learners;
}

/* --- what can be -------------------------------------------------------------------------------------------------- */

static enum dl_rc check_pool(const struct sim_plan *plan, const struct sim_pool *pool, struct dl_err *err)
{
    const struct sim_chips_plan *chips = &pool->chips;
    if (!(chips->chips >= 1)) {
        return dl_err_set(err, DL_EINVAL, "chips: %g; at least 1 is needed", chips->chips);
    }
    if (chips->slices < 1 || chips->slices > chips->chips) {
        return dl_err_set(err, DL_EINVAL, "slices: %u; 1 to the number of chips (%g) are possible", chips->slices,
                          chips->chips);
    }
    if (!(chips->step_seconds >= STEP_SECONDS_MIN) || !(plan->seconds >= chips->step_seconds)) {
        return dl_err_set(err, DL_EINVAL,
                          "step: %g s; it must be at least a microsecond and fit into the simulated time (%g s)",
                          chips->step_seconds, plan->seconds);
    }
    if (!(chips->return_shape > 0) || chips->between_seconds < 0 || chips->rescale_seconds < 0 ||
        chips->return_seconds < 0 || chips->settle_seconds < 0 || pool->link_bits < 0 || pool->site_bits < 0 ||
        pool->latency_seconds < 0 || pool->speed < 0 || plan->parameters < 0) {
        return dl_err_set(err, DL_EINVAL, "a plan has no negative times, sizes or rates");
    }
    return DL_OK;
}

enum dl_rc sim_plan_check(const struct sim_plan *plan, struct dl_err *err)
{
    if (plan->pool_count < 1 || plan->pool_count > SIM_POOLS_MAX) {
        return dl_err_set(err, DL_EINVAL, "pools: %u; 1 to %d are possible", plan->pool_count, SIM_POOLS_MAX);
    }
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; i < plan->pool_count && rc == DL_OK; i++) {
        rc = check_pool(plan, &plan->pools[i], err);
    }
    return rc;
}

/* --- who gets what ------------------------------------------------------------------------------------------------ */

/* Accelerators of speed 1 that the pool is worth while all of it is there. */
static double worth(const struct sim_pool *pool)
{
    return pool->chips.chips * (pool->speed > 0 ? pool->speed : 1);
}

/* One after the other, each learner goes where those that are there have most to do. */
bool sim_plan_share(const struct sim_plan *plan, uint32_t learners, uint32_t of_pool[SIM_POOLS_MAX])
{
    memset(of_pool, 0, SIM_POOLS_MAX * sizeof *of_pool);
    for (uint32_t given = 0; given < learners; given++) {
        uint32_t best = SIM_POOLS_MAX;
        double most = 0;
        for (uint32_t i = 0; i < plan->pool_count; i++) {
            double each = of_pool[i] == 0 ? INFINITY : worth(&plan->pools[i]) / (of_pool[i] + 0.5);
            if (of_pool[i] < plan->pools[i].chips.slices && each > most) {
                best = i;
                most = each;
            }
        }
        if (best == SIM_POOLS_MAX) {
            return false;
        }
        of_pool[best]++;
    }
    return learners >= plan->pool_count;
}

/* --- what is exchanged -------------------------------------------------------------------------------------------- */

static double codec_bytes(enum dl_codec codec)
{
    return (double)dl_codec_block_bytes(codec) / DL_BLOCK;
}

double sim_pool_rate(const struct sim_pool *pool, uint32_t learners)
{
    double site = pool->site_bits / DL_MAX(learners, 1u);
    return pool->link_bits > 0 && site > 0 ? fmin(pool->link_bits, site) : fmax(pool->link_bits, site);
}

/* Seconds that a learner's link takes for so many bytes a parameter. */
static double transfer(const struct sim_pool *pool, uint32_t learners, double parameters, double bytes)
{
    double rate = sim_pool_rate(pool, learners);
    return rate > 0 ? 8 * bytes * parameters / rate : 0;
}

double sim_exchange_seconds(const struct sim_plan *plan, const struct sim_pool *pool, uint32_t learners)
{
    const struct dl_sync_spec *sync = &plan->spec->sync;
    double bytes = codec_bytes(sync->compression) + codec_bytes(sync->broadcast_compression);
    double parameters = plan->parameters / DL_MAX(sync->fragments, 1u);
    return transfer(pool, learners, parameters, bytes) + 3 * pool->latency_seconds; /* Pull, push, update. */
}

/* An all-reduce among `learners` sends 2 (n - 1) / n times the gradients. */
static double reduce_bytes(uint32_t learners)
{
    return GRADIENT_BYTES * 2 * (learners - 1) / learners;
}

static double traffic(const struct sim_plan *plan, enum sim_form form, uint32_t learners)
{
    double step = plan->pools[0].chips.step_seconds;
    if (form < SIM_DILOCO) {
        return 8 * plan->parameters * reduce_bytes(learners) / step;
    }
    return 8 * plan->parameters * codec_bytes(plan->spec->sync.compression) / (step * plan->spec->sync.interval);
}

/* How long an exchange among all takes: as long as over the slowest link. */
static double slowest_exchange(const struct sim_plan *plan, enum sim_form form, uint32_t learners,
                               const uint32_t of_pool[SIM_POOLS_MAX])
{
    const struct dl_sync_spec *sync = &plan->spec->sync;
    double up_and_down = codec_bytes(sync->compression) + codec_bytes(sync->broadcast_compression), slowest = 0;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        const struct sim_pool *pool = &plan->pools[i];
        double seconds = 0;
        if (form < SIM_DILOCO) {
            seconds = transfer(pool, of_pool[i], plan->parameters, reduce_bytes(learners)) + 2 * pool->latency_seconds;
        } else if (form == SIM_DILOCO) {
            seconds = transfer(pool, of_pool[i], plan->parameters, up_and_down) + 3 * pool->latency_seconds;
        } else {
            seconds = sim_exchange_seconds(plan, pool, of_pool[i]);
        }
        slowest = fmax(slowest, seconds);
    }
    return slowest;
}

/* --- learners side by side ---------------------------------------------------------------------------------------- */

/* A pool's part in a form that exchanges gradients. */
static struct sim_chips_plan make_part(const struct sim_pool *pool, enum sim_form form, uint32_t learners)
{
    struct sim_chips_plan chips = pool->chips;
    chips.slices_min = chips.slices_step = 0; /* These limits are those of learners. */
    chips.settle_seconds = 0;
    if (form == SIM_DATA_PARALLEL) {
        chips.is_elastic = false;
    } else {
        chips.is_elastic = true;
        chips.slices = form == SIM_FAULT_TOLERANT ? learners : chips.slices; /* A replica leaves as a whole. */
    }
    return chips;
}

static struct sim_chips_plan make_learner(const struct sim_pool *pool, uint32_t learners, uint32_t index)
{
    struct sim_chips_plan chips = pool->chips;
    chips.chips /= learners;
    chips.slices = DL_MAX((chips.slices + learners / 2) / learners, 1u);
    chips.share_needed = (index + 1.0) / learners * ((double)sim_chips_smallest(&chips) / chips.slices);
    return chips;
}

static enum dl_rc begin(struct ensemble *ensemble, const struct sim_plan *plan, enum sim_form form,
                        const uint32_t of_pool[SIM_POOLS_MAX], struct dl_err *err)
{
    ensemble->plan = plan;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        uint32_t apart = form < SIM_DILOCO ? 1 : of_pool[i];
        for (uint32_t n = 0; n < apart; n++) {
            uint32_t m = ensemble->count;
            ensemble->chips[m] = form < SIM_DILOCO ? make_part(&plan->pools[i], form, of_pool[i])
                                                   : make_learner(&plan->pools[i], of_pool[i], n);
            ensemble->pools[m] = i;
            ensemble->weights[m] = worth(&plan->pools[i]) / apart;
            enum dl_rc rc =
                sim_chips_init(&ensemble->learners[m], &ensemble->chips[m], plan->seconds, plan->seed, m, err);
            if (rc != DL_OK) {
                return rc;
            }
            ensemble->count++;
        }
    }
    return DL_OK;
}

static void end(struct ensemble *ensemble)
{
    for (uint32_t m = 0; m < ensemble->count; m++) {
        sim_chips_release(&ensemble->learners[m]);
    }
    free(ensemble);
}

static void wait_until(struct ensemble *ensemble, uint32_t m, double at)
{
    struct sim_chips *learner = &ensemble->learners[m];
    at = DL_MIN(at, learner->end);
    if (at > learner->now) {
        ensemble->waited += sim_chips_are_lent(learner) ? at - learner->now : 0;
        sim_chips_wait(learner, at);
    }
}

static double slowest(const struct ensemble *ensemble)
{
    double at = 0;
    for (uint32_t m = 0; m < ensemble->count; m++) {
        at = DL_MAX(at, ensemble->learners[m].now);
    }
    return at;
}

/* Every learner for itself. */
static void run_apart(struct ensemble *ensemble)
{
    for (uint32_t m = 0; m < ensemble->count; m++) {
        sim_chips_run(&ensemble->learners[m]);
    }
}

/* All who are there make a step. Who has nothing, since it was taken back by its owner, is not waited for. */
static void step_together(struct ensemble *ensemble)
{
    uint32_t stepped = 0;
    for (uint32_t m = 0; m < ensemble->count; m++) {
        stepped += sim_chips_step(&ensemble->learners[m]);
    }
    double now = slowest(ensemble);
    for (uint32_t m = 0; m < ensemble->count; m++) {
        struct sim_chips *learner = &ensemble->learners[m];
        if (stepped == 0) { /* Until somebody has something again. */
            sim_chips_wait(learner, now + learner->plan->step_seconds);
        } else if (!sim_chips_are_lent(learner)) {
            sim_chips_wait(learner, now);
        }
    }
}

/* All meet every `steps` steps. What is exchanged then is used `overlap` steps later: until it has come, a learner may
 * go on, and no further. */
static void run_meeting(struct ensemble *ensemble, uint32_t steps, uint32_t overlap, double exchange_seconds)
{
    double met[DL_SPEC_FRAGMENTS_MAX] = {0}; /* A ring: when the last meetings' exchanges were over. */
    uint64_t meetings = 0, used = 0;
    for (uint64_t step = 1; slowest(ensemble) < ensemble->plan->seconds; step++) {
        step_together(ensemble);
        if (step % steps == 0) {
            met[meetings++ % DL_SPEC_FRAGMENTS_MAX] = slowest(ensemble) + exchange_seconds;
        }
        if (used < meetings && step >= (used + 1) * steps + overlap) {
            for (uint32_t m = 0; m < ensemble->count; m++) {
                wait_until(ensemble, m, met[used % DL_SPEC_FRAGMENTS_MAX]);
            }
            used++;
        }
    }
    /* When one learner is stuck until the end, the others have waited for it. */
    for (uint32_t m = 0; m < ensemble->count; m++) {
        wait_until(ensemble, m, ensemble->plan->seconds);
    }
}

/* Share of the time in which nobody steps. Failures hit learners one by one, while a pool is taken back as a whole. */
static double share_of_silence(const struct ensemble *ensemble)
{
    double nobody = 1;
    for (uint32_t m = 0; m < ensemble->count;) {
        uint32_t pool = ensemble->pools[m];
        const struct sim_chips *first = &ensemble->learners[m];
        double lent = fmax(sim_capacity_mean(first->plan, first->now, true), 1e-9), silent = 1;
        for (; m < ensemble->count && ensemble->pools[m] == pool; m++) {
            const struct sim_chips *learner = &ensemble->learners[m];
            silent *= fmax(1 - learner->stepped / learner->now / lent, 0);
        }
        nobody *= 1 - lent * (1 - silent);
    }
    return nobody;
}

static void sum_up(const struct ensemble *ensemble, struct sim_result *out)
{
    double span = 0, work = 0;
    for (uint32_t m = 0; m < ensemble->count; m++) {
        const struct sim_chips *learner = &ensemble->learners[m];
        work += ensemble->weights[m] * learner->worked / learner->now;
        out->capacity += ensemble->weights[m] * sim_capacity_mean(learner->plan, learner->now, false);
        out->failures += learner->failures;
        span += learner->now;
    }
    out->goodput = out->capacity > 0 ? work / out->capacity : 0;
    out->uptime = 1 - share_of_silence(ensemble);
    out->waited = ensemble->waited / span;
}

enum dl_rc sim_plan_run(const struct sim_plan *plan, enum sim_form form, uint32_t learners, struct sim_result *out,
                        struct dl_err *err)
{
    const struct dl_sync_spec *sync = &plan->spec->sync;
    uint32_t of_pool[SIM_POOLS_MAX], fragments = DL_MAX(sync->fragments, 1u), interval = DL_MAX(sync->interval, 1u);
    if (learners < 1 || learners > SIM_PLAN_LEARNERS_MAX || !sim_plan_share(plan, learners, of_pool)) {
        return dl_err_set(err, DL_EINVAL,
                          "learners: %u; possible are %u (one a pool) to %d, each with a machine of its own at least",
                          learners, plan->pool_count, SIM_PLAN_LEARNERS_MAX);
    }
    struct ensemble *ensemble = calloc(1, sizeof *ensemble);
    if (ensemble == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for %u learners", learners);
    }
    *out = (struct sim_result){.merged = 1, .traffic_bits = traffic(plan, form, learners)};
    enum dl_rc rc = begin(ensemble, plan, form, of_pool, err);
    if (rc == DL_OK) {
        double exchange = slowest_exchange(plan, form, learners, of_pool);
        double step = plan->pools[0].chips.step_seconds;
        switch (form) {
        case SIM_DATA_PARALLEL:
        case SIM_ELASTIC:
        case SIM_FAULT_TOLERANT: run_meeting(ensemble, 1, 0, fmax(exchange - BACKWARD_SHARE * step, 0)); break;
        case SIM_DILOCO: run_meeting(ensemble, interval, 0, exchange); break;
        case SIM_STREAMING: run_meeting(ensemble, DL_MAX(interval / fragments, 1u), sync->overlap, exchange); break;
        case SIM_DECOUPLED:
            run_apart(ensemble);
            out->merged = NAN;
            if (!plan->skips_protocol) {
                rc = sim_protocol_merged(plan, ensemble->chips, of_pool, &out->merged, err);
            }
            break;
        case SIM_FORMS: break;
        }
        sum_up(ensemble, out);
    }
    end(ensemble);
    return rc;
}
