/* Moves slots through their lifecycle, and checks their invariants (see plan_slot.h). */
#include "operator/reconcile/plan_slot.h"

#include <assert.h>
#include <stdlib.h>

#include "common/mem.h"

#define SPARE_IDS 8

/* Makes room for more instances. Without memory the planner goes on with the slots it has and does not
 * see what lies beyond. */
static void grow(struct op_slot **slots, uint32_t *count, enum op_kind kind, uint32_t needed)
{
    struct op_slot *grown = needed > *count ? realloc(*slots, needed * sizeof *grown) : NULL;
    if (grown == NULL) {
        return;
    }
    for (uint32_t i = *count; i < needed; i++) {
        grown[i] = (struct op_slot){.kind = kind, .id = i};
    }
    *slots = grown;
    *count = needed;
}

/* Ids are reused from the lowest, so that there are never more of them than those wanted and those that leave. */
void op_planner_make_slots(struct op_planner *planner, const struct op_wanted *wanted,
                           const struct op_instance *instances, uint32_t count)
{
    uint32_t learners = DL_MIN(2 * wanted->learners_max + SPARE_IDS, (uint32_t)DL_SPEC_LEARNERS_MAX);
    uint32_t syncers = wanted->shards;
    for (uint32_t i = 0; i < count; i++) {
        const struct op_instance *it = &instances[i];
        if (it->kind == OP_LEARNER && it->id < DL_SPEC_LEARNERS_MAX) {
            learners = DL_MAX(learners, it->id + 1);
        } else if (it->kind == OP_SYNCER && it->id < DL_SPEC_SHARDS_MAX) {
            syncers = DL_MAX(syncers, it->id + 1);
        }
    }
    grow(&planner->learners, &planner->learner_count, OP_LEARNER, learners);
    grow(&planner->syncers, &planner->syncer_count, OP_SYNCER, syncers);
}

struct op_slot *op_planner_slot(struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    switch (kind) {
    case OP_SYNCER: return id < planner->syncer_count ? &planner->syncers[id] : NULL;
    case OP_LEARNER: return id < planner->learner_count ? &planner->learners[id] : NULL;
    case OP_EVALUATOR: break;
    }
    return &planner->evaluator;
}

static const struct op_slot *slot_at(const struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    return op_planner_slot((struct op_planner *)(uintptr_t)planner, kind, id);
}

bool op_planner_wants(const struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    const struct op_slot *slot = slot_at(planner, kind, id);
    return slot != NULL && op_slot_is_kept(slot);
}

enum op_reason op_planner_given_up(const struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    const struct op_slot *slot = slot_at(planner, kind, id);
    return slot != NULL && op_slot_is(slot, OP_SLOT_GIVEN_UP) ? slot->life.reason : OP_REASON_NONE;
}

void op_planner_visit_slots(struct op_planner *planner, void (*visit)(struct op_planner *, struct op_slot *))
{
    for (uint32_t i = 0; i < planner->syncer_count; i++) {
        visit(planner, &planner->syncers[i]);
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        visit(planner, &planner->learners[i]);
    }
    visit(planner, &planner->evaluator);
}

bool op_slot_is_up(const struct op_slot *slot)
{
    return slot->seen.current != NULL || slot->seen.alive > 0 || op_slot_is_expected(slot);
}

uint32_t op_slots_up(const struct op_slot *slots, uint32_t count)
{
    uint32_t up = 0;
    for (uint32_t i = 0; i < count; i++) {
        up += op_slot_is_up(&slots[i]) ? 1 : 0;
    }
    return up;
}

uint32_t op_planner_count_ready_syncers(const struct op_planner *planner)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < planner->wanted->shards && i < planner->syncer_count; i++) {
        const struct op_instance *current = planner->syncers[i].seen.current;
        count += current != NULL && current->state == OP_RUNNING && current->ready ? 1 : 0;
    }
    return count;
}

/* --- the lifecycle --- */

static const bool allowed[OP_SLOT_STATE_COUNT][OP_SLOT_STATE_COUNT] = {
    [OP_SLOT_FREE] = {[OP_SLOT_WANTED] = true},
    [OP_SLOT_WANTED] = {[OP_SLOT_GIVEN_UP] = true, [OP_SLOT_FINISHED] = true, [OP_SLOT_LEAVING] = true},
    [OP_SLOT_GIVEN_UP] = {[OP_SLOT_WANTED] = true, [OP_SLOT_LEAVING] = true},
    /* A StatefulSet restarts a finished syncer, which may then crash. */
    [OP_SLOT_FINISHED] = {[OP_SLOT_WANTED] = true, [OP_SLOT_GIVEN_UP] = true},
    [OP_SLOT_LEAVING] = {[OP_SLOT_FREE] = true},
};

void op_slot_move(struct op_slot *slot, enum op_slot_state to, enum op_reason reason)
{
    assert(to == slot->life.state || allowed[slot->life.state][to]);
    assert(to != OP_SLOT_FREE || !op_slot_is_up(slot));
    slot->life.state = to;
    slot->life.reason = reason;
}

void op_slot_want(struct op_slot *slot)
{
    if (op_slot_is(slot, OP_SLOT_FREE)) {
        op_slot_move(slot, OP_SLOT_WANTED, OP_REASON_WANTED);
    }
}

void op_slot_assign(struct op_slot *slot, uint32_t pool)
{
    slot->life.pool = pool;
}

void op_slot_check(struct op_planner *planner, struct op_slot *slot)
{
    const struct op_slot_life *life = &slot->life;
    const struct op_instance *current = slot->seen.current;
    assert(life->counted <= life->incarnation);
    assert(current == NULL || (slot->seen.alive > 0 && current->kind == slot->kind));
    assert(!op_slot_is_expected(slot) || (current == NULL && !op_slot_is_closed(slot)));
    switch (life->state) {
    case OP_SLOT_FREE: assert(current == NULL && !op_slot_is_expected(slot)); break;
    case OP_SLOT_GIVEN_UP: assert(life->reason != OP_REASON_NONE && !op_slot_is_expected(slot)); break;
    case OP_SLOT_FINISHED: assert(slot->kind == OP_SYNCER || planner->ending.is_ending); break;
    case OP_SLOT_LEAVING: assert(slot->kind != OP_SYNCER); break;
    case OP_SLOT_WANTED:
    case OP_SLOT_STATE_COUNT: break;
    }
}

/* --- the newest incarnation --- */

void op_slot_on_start(struct op_slot *slot, uint64_t incarnation, int64_t now_ns)
{
    assert(op_slot_is(slot, OP_SLOT_WANTED) && !op_slot_is_up(slot) && incarnation > slot->life.counted);
    slot->life.incarnation = incarnation;
    slot->life.visibility = OP_EXPECTED;
    slot->life.expected_since_ns = now_ns;
    slot->life.is_new = slot->life.was_started_here = true;
}

void op_slot_on_adopted(struct op_slot *slot, const struct op_instance *instance)
{
    slot->life.incarnation = instance->incarnation;
    slot->life.visibility = OP_UNSEEN;
    slot->life.expected_since_ns = instance->started_ns;
    slot->life.was_started_here = false;
    slot->life.pool = instance->pool;
    /* A restored verdict may be older than this instance. */
    if (op_slot_is(slot, OP_SLOT_FREE) || op_slot_is(slot, OP_SLOT_GIVEN_UP)) {
        op_slot_move(slot, OP_SLOT_WANTED, OP_REASON_WANTED);
    }
}

void op_slot_on_seen(struct op_slot *slot, int64_t started_ns, bool is_connected)
{
    slot->life.visibility = OP_SEEN;
    slot->life.started_ns = started_ns;
    slot->life.is_new = slot->life.is_new && !is_connected;
}

void op_slot_on_start_lost(struct op_slot *slot)
{
    slot->life.visibility = OP_UNSEEN;
    slot->life.incarnation--;
}

void op_slot_on_start_failed(struct op_slot *slot)
{
    slot->life.visibility = OP_UNSEEN;
    slot->life.counted = slot->life.incarnation;
}

void op_slot_on_end(struct op_slot *slot)
{
    op_slot_on_start_failed(slot);
    if (op_slot_is(slot, OP_SLOT_WANTED)) {
        op_slot_move(slot, OP_SLOT_WANTED, OP_REASON_REPLACEMENT);
    }
}
