/* Decides how many learners each pool should have, which ids they get, and which learners go when
 * there are too many. */
#include <string.h>

#include "common/mem.h"
#include "operator/reconcile/plan_internal.h"

/* The back-off of a scavenging pool reaches 64 cooldowns, and ends when a node appears. Behind an autoscaler none
 * appears unless a pod asks, and the autoscaler has a back-off of its own. */
#define DOUBLINGS_MAX 6u
#define AUTOSCALED_DOUBLINGS_MAX 1u
#define PROMISED_GROWTH 16u /* Steps of 1, 16 and 256 learners. */
/* After a pod is gone, its quota has to be released and the syncer's admission checked again. */
#define QUOTA_SETTLE_NS INT64_C(6000000000)

static uint32_t count_members(const struct op_planner *planner, uint32_t pool)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        count += op_slot_is_member(&planner->learners[i], pool) ? 1 : 0;
    }
    return count;
}

static void retire(struct op_slot *slot)
{
    slot->leaving = true;
    slot->withdrawals = 0;
    if (!op_slot_is_up(slot)) {
        slot->exists = slot->leaving = slot->given_up = false;
        slot->crashes = slot->short_lives = 0;
    }
}

/* The learners that a pool has without scavenging. */
static uint32_t base_size(const struct op_planner *planner, uint32_t pool)
{
    const struct op_fallback *fallback = &planner->fallbacks[pool];
    return planner->wanted->pools[pool].replicas - fallback->lent + fallback->doubled +
           op_planner_substitutes_in(planner, pool);
}

/* The places of learners_max that are left for scavenging. */
static uint32_t spare_places(const struct op_planner *planner)
{
    uint32_t spare = planner->wanted->learners_max;
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        spare -= DL_MIN(spare, base_size(planner, pool));
    }
    return spare;
}

/* --- scavenging ---
 *
 * Only a pending pod shows whether there is capacity. A pool asks for one learner, and for more after each cooldown in
 * which all got a node or the promise of one. It does not wait for boots and image pulls, so these overlap. Learners
 * that get no node are withdrawn as soon as that is known. The last one stays for `pending_ns`, in case the autoscaler
 * tries again, and then the pool backs off and begins with one. */

static void back_off(struct op_planner *planner, uint32_t pool, bool is_last)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    uint32_t doublings = DL_MIN(state->failures, state->is_autoscaled ? AUTOSCALED_DOUBLINGS_MAX : DOUBLINGS_MAX);
    state->backoff_until_ns = planner->now_ns + (planner->wanted->pools[pool].cooldown_ns << doublings);
    state->failures += is_last ? 1 : 0;
    state->last_failed = true;
    state->step = 0;
}

static void take_back(struct op_planner *planner, uint32_t pool, uint32_t lacking)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    for (uint32_t i = planner->learner_count; i-- > 0 && state->extra > 0;) {
        struct op_slot *slot = &planner->learners[i];
        const struct op_instance *current = slot->current;
        if (!op_slot_is_member(slot, pool) || op_planner_supply(planner, slot) != OP_SUPPLY_NONE) {
            continue;
        }
        state->is_autoscaled = state->is_autoscaled || (current != NULL && current->is_refused);
        if (lacking == 1 && current != NULL &&
            !op_planner_is_due(planner, current->since_ns + planner->wanted->pools[pool].pending_ns)) {
            return;
        }
        retire(slot);
        state->extra--;
        back_off(planner, pool, --lacking == 0 || state->extra == 0);
        if (current != NULL && current->pods_placed > 0) {
            return; /* The room that it frees may complete another learner. */
        }
    }
}

/* A promise is cheap to test, since an autoscaler answers in seconds. Learners of several pods that compete for the
 * nodes at hand would each get some, so those are added one at a time. */
static uint32_t next_step(const struct op_planner *planner, uint32_t pool, bool is_promised)
{
    uint32_t step = planner->scavenging[pool].step;
    step = is_promised ? PROMISED_GROWTH * step : planner->wanted->pools[pool].sizes.max > 1 ? 1 : 2 * step;
    return DL_MAX(step, 1u);
}

/* A pool that grew beyond learners_max would take the place of another pool's learner. */
static uint32_t room_to_grow(const struct op_planner *planner, uint32_t pool)
{
    const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
    uint32_t taken = planner->wanted->remote_learners, spare = spare_places(planner);
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        taken += planner->scavenging[i].extra;
    }
    uint32_t size = wanted->replicas + planner->scavenging[pool].extra;
    return DL_MIN(spare - DL_MIN(spare, taken), wanted->scavenge_max - DL_MIN(wanted->scavenge_max, size));
}

/* Makes the scavenged counts cover adopted learners and fit the limits, which may have been lowered. */
static void settle_extras(struct op_planner *planner)
{
    uint32_t spare = spare_places(planner);
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        struct op_scavenging *state = &planner->scavenging[pool];
        const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
        if (state->has_adopted) { /* The saved count lags behind the pods. */
            uint32_t adopted = count_members(planner, pool);
            state->extra = DL_MAX(state->extra, adopted - DL_MIN(adopted, base_size(planner, pool)));
            state->has_adopted = false;
        }
        state->extra = DL_MIN(state->extra, wanted->scavenge_max - DL_MIN(wanted->scavenge_max, wanted->replicas));
        state->extra = wanted->scavenges ? DL_MIN(state->extra, spare) : 0;
        spare -= state->extra;
    }
}

static void scavenge_pool(struct op_planner *planner, uint32_t pool)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
    if (!wanted->scavenges) {
        return;
    }
    struct op_census census = op_planner_census(planner, pool);
    if (census.with[OP_SUPPLY_NONE] > 0) {
        take_back(planner, pool, census.with[OP_SUPPLY_NONE]);
        return;
    }
    uint32_t size = base_size(planner, pool) + state->extra, room = room_to_grow(planner, pool);
    if (census.members != size || census.with[OP_SUPPLY_OPEN] > 0 || room == 0 || planner->fallbacks[pool].lent > 0) {
        return;
    }
    int64_t due_ns =
        state->has_grown ? state->grown_ns + wanted->cooldown_ns : planner->started_ns + wanted->cooldown_ns;
    due_ns = DL_MAX(due_ns, state->backoff_until_ns);
    if (planner->now_ns < due_ns) {
        op_planner_wake(planner, due_ns);
        return;
    }
    state->failures = state->last_failed ? state->failures : 0;
    state->last_failed = false;
    state->step = DL_MIN(next_step(planner, pool, census.with[OP_SUPPLY_COMING] > 0), room);
    state->extra += state->step;
    state->has_grown = true;
    state->grown_ns = planner->now_ns;
}

void op_planner_scavenge(struct op_planner *planner)
{
    if (planner->capacity_changes != planner->wanted->capacity_changes) {
        planner->capacity_changes = planner->wanted->capacity_changes;
        op_planner_retry_gangs(planner);
        for (uint32_t i = 0; i < DL_SPEC_POOLS_MAX; i++) {
            planner->scavenging[i].backoff_until_ns = 0;
            planner->scavenging[i].failures = 0;
        }
    }
    settle_extras(planner);
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        scavenge_pool(planner, i);
    }
}

/* --- scaling --- */

static int victim_rank(const struct op_slot *slot)
{
    if (slot->current == NULL || slot->current->state == OP_TERMINATING) {
        return 0;
    }
    if (slot->current->state == OP_PENDING && slot->current->unschedulable) {
        return slot->current->node_due_ns == 0 ? 1 : 2;
    }
    bool is_ready = slot->current->state == OP_RUNNING && slot->current->ready;
    return !is_ready ? 3 : (slot->current->disrupted ? 4 : 5);
}

static bool goes_before(const struct op_slot *a, const struct op_slot *b)
{
    int rank_a = victim_rank(a), rank_b = victim_rank(b);
    if (rank_a != rank_b) {
        return rank_a < rank_b;
    }
    if (rank_a > 0) {
        const struct op_instance *one = a->current, *other = b->current;
        if (one->size != other->size) {
            return one->size < other->size;
        }
        if (one->behind != other->behind) {
            return one->behind > other->behind;
        }
        if (one->tokens_per_second < other->tokens_per_second || one->tokens_per_second > other->tokens_per_second) {
            return one->tokens_per_second < other->tokens_per_second;
        }
    }
    return a->id > b->id;
}

static void choose_victim(struct op_planner *planner, uint32_t pool)
{
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (op_slot_is_member(slot, pool) && (victim == NULL || goes_before(slot, victim))) {
            victim = slot;
        }
    }
    if (victim != NULL) {
        retire(victim);
    }
    if (victim != NULL && !victim->exists && pool < planner->wanted->pool_count &&
        planner->wanted->pools[pool].scavenges) {
        op_planner_wake(planner, planner->now_ns); /* It had no pod, so no event follows, but the pool may grow now. */
    }
}

static uint32_t id_limit(const struct op_planner *planner)
{
    uint32_t limit = planner->wanted->learner_ids;
    return limit != 0 ? DL_MIN(limit, planner->learner_count) : planner->learner_count;
}

static bool add_member(struct op_planner *planner, uint32_t pool)
{
    for (uint32_t i = 0; i < id_limit(planner); i++) {
        struct op_slot *slot = &planner->learners[i];
        if (slot->exists || slot->alive > 0) {
            continue;
        }
        slot->exists = true;
        slot->pool = pool;
        slot->reason = OP_REASON_WANTED;
        slot->next_start_ns = planner->now_ns;
        return true;
    }
    return false;
}

void op_planner_scale(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    uint32_t room = DL_MIN(wanted->learners_max, (uint32_t)DL_SPEC_LEARNERS_MAX);
    planner->plan->desired = 0;
    for (uint32_t i = id_limit(planner); i < planner->learner_count; i++) {
        retire(&planner->learners[i]);
    }
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        uint32_t desired = 0;
        if (pool < wanted->pool_count) {
            struct op_plan_pool *shown = &planner->plan->pools[pool];
            uint32_t base = base_size(planner, pool);
            desired = DL_MIN(base + planner->scavenging[pool].extra, room);
            shown->desired = desired - DL_MIN(desired, planner->fallbacks[pool].doubled);
            shown->scavenged = desired - DL_MIN(desired, base);
            planner->plan->desired += shown->desired;
        }
        room -= desired;
        uint32_t members = count_members(planner, pool);
        for (; members > desired; members--) {
            choose_victim(planner, pool);
        }
        while (members < desired && add_member(planner, pool)) {
            members++;
        }
    }
}

static bool is_stopping(const struct op_slot *slot)
{
    return slot->current != NULL ? slot->current->state == OP_TERMINATING : slot->alive > 0;
}

void op_planner_free_quota(struct op_planner *planner)
{
    if (!planner->wanted->needs_quota) {
        planner->is_withdrawing = false;
        return;
    }
    bool is_withdrawing = is_stopping(&planner->evaluator);
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        is_withdrawing = is_withdrawing || is_stopping(slot);
        if (slot->current != NULL && (victim == NULL || goes_before(slot, victim))) {
            victim = slot;
        }
    }
    victim = planner->evaluator.current != NULL ? &planner->evaluator : victim;
    if (planner->is_withdrawing && !is_withdrawing) {
        planner->withdrawn_ns = planner->now_ns;
    }
    planner->is_withdrawing = is_withdrawing;
    if (is_withdrawing || victim == NULL) {
        return;
    }
    if (planner->now_ns < planner->withdrawn_ns + QUOTA_SETTLE_NS) {
        op_planner_wake(planner, planner->withdrawn_ns + QUOTA_SETTLE_NS);
    } else if (op_planner_withdraw(planner, victim, OP_REASON_SYNCER_NEEDS_QUOTA)) {
        planner->is_withdrawing = true;
    }
}

uint32_t op_wanted_pool_index(const struct op_wanted *wanted, const char *name)
{
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (strcmp(wanted->pools[i].name, name) == 0) {
            return i;
        }
    }
    return DL_SPEC_POOLS_MAX - 1; /* The pool no longer exists, so nobody is wanted there. */
}

void op_wanted_from_spec(const struct dl_spec *spec, uint32_t replicas, struct op_wanted *wanted)
{
    *wanted = (struct op_wanted){.limits = op_limits_default};
    wanted->shards = spec->syncer.shards;
    wanted->evaluator = true;
    wanted->learners_max = spec->learners.max;
    wanted->pool_count = spec->learners.pool_count;
    wanted->suspend = spec->suspend;
    wanted->deadline_ns = spec->active_deadline_seconds * INT64_C(1000000000);
    uint32_t left = DL_MIN(replicas, spec->learners.max);
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        const struct dl_pool_spec *from = &spec->learners.pools[i];
        struct op_wanted_pool *pool = &wanted->pools[i];
        bool is_last = i + 1 == spec->learners.pool_count;
        memcpy(pool->name, from->name, sizeof pool->name);
        pool->replicas = is_last ? left : DL_MIN(left, from->replicas);
        left -= pool->replicas;
        pool->scavenges = from->scavenge.enabled;
        pool->scavenge_max = from->scavenge.max;
        pool->pending_ns = (int64_t)from->scavenge.pending_seconds * INT64_C(1000000000);
        pool->cooldown_ns = (int64_t)from->scavenge.cooldown_seconds * INT64_C(1000000000);
        for (uint32_t k = 0; k < spec->learners.pool_count; k++) {
            if (strcmp(spec->learners.pools[k].name, from->fallback.pool) == 0) {
                pool->fallback_pool = k;
                pool->fallback_max = from->fallback.max;
            }
        }
        pool->gang_pending_ns = (int64_t)from->gang.pending_seconds * INT64_C(1000000000);
        pool->sizes = (struct op_sizes){.min = from->min_pods != 0 ? from->min_pods : from->pods_per_learner,
                                        .max = from->pods_per_learner,
                                        .step = from->pods_step};
        pool->is_queued = from->gang.scheduler == DL_GANG_KUEUE;
        pool->is_all_or_none = from->gang.scheduler != DL_GANG_NONE;
    }
}
