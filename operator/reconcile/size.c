/* The sizing policy of elastic learners; size.h has the rules, and plan_size.c applies them. */
#include "operator/reconcile/size.h"

#include "common/mem.h"

#define CRASHES_TO_EXCLUDE 2
#define EXCLUDED_NS INT64_C(3600000000000) /* The crashes may have had another cause, so an exclusion expires. */
#define DOUBLINGS_MAX 5u
#define FLAP_RESTARTS 4 /* A growth that lasts fewer restart times has cost more than it gained. */

bool op_sizes_are_valid(struct op_sizes sizes)
{
    return sizes.min >= 1 && sizes.min <= sizes.max && sizes.step >= 1 && (sizes.max - sizes.min) % sizes.step == 0;
}

uint32_t op_size_least(struct op_sizes sizes, const struct op_size_record *record, int64_t now_ns)
{
    if (now_ns >= record->until_ns || record->excluded < sizes.min) {
        return sizes.min;
    }
    if (record->excluded >= sizes.max) {
        return sizes.max;
    }
    return record->excluded + sizes.step - (record->excluded - sizes.min) % sizes.step;
}

uint32_t op_size_fit(struct op_sizes sizes, const struct op_size_record *record, uint32_t room, int64_t now_ns)
{
    if (room >= sizes.max) {
        return sizes.max;
    }
    return room < op_size_least(sizes, record, now_ns) ? 0 : room - (room - sizes.min) % sizes.step;
}

void op_size_prove(struct op_size_record *record, uint32_t size)
{
    record->proven = record->proven != 0 ? DL_MIN(record->proven, size) : size;
    record->excluded = DL_MIN(record->excluded, size - 1);
}

void op_sizing_on_start(struct op_sizing *sizing, uint32_t size)
{
    sizing->crashes = size == sizing->size ? sizing->crashes : 0;
    sizing->has_grown = sizing->is_growing;
    sizing->is_growing = false;
    sizing->size = size;
    sizing->connected_ns = sizing->room_since_ns = sizing->spares_since_ns = sizing->paused_until_ns = 0;
}

static void limit_spares(struct op_sizing *sizing, const struct op_size_sight *sight)
{
    if (!sight->has_spares || sight->now_ns < sizing->paused_until_ns) {
        sizing->spares_since_ns = 0;
        return;
    }
    sizing->spares_since_ns = sizing->spares_since_ns != 0 ? sizing->spares_since_ns : sight->now_ns;
    int64_t usable_ns = DL_MAX(sizing->spares_since_ns + sight->settle_ns, sizing->connected_ns + sizing->start_ns);
    if (sight->now_ns > usable_ns + sight->spare_ns_max) {
        sizing->flaps = DL_MIN(sizing->flaps + 1, DOUBLINGS_MAX);
        sizing->paused_until_ns = sight->now_ns + (sight->spare_ns_max << sizing->flaps);
        sizing->has_grown = false;
    }
}

int64_t op_sizing_on_connected(struct op_sizing *sizing, const struct op_size_sight *sight)
{
    bool is_first = sizing->connected_ns == 0;
    if (is_first) {
        sizing->connected_ns = sight->now_ns;
        sizing->start_ns = DL_MAX(sight->now_ns - sight->started_ns, INT64_C(0));
    }
    int64_t restart_ns = DL_MAX(sizing->start_ns, sight->settle_ns);
    if (is_first && sizing->flaps > 0) {
        sizing->paused_until_ns = sight->now_ns + (restart_ns << sizing->flaps);
    }
    if (sizing->has_grown && sight->now_ns - sizing->connected_ns >= FLAP_RESTARTS * restart_ns) {
        sizing->has_grown = false;
        sizing->flaps = 0;
    }
    limit_spares(sizing, sight);
    if (sight->fit <= sizing->size) {
        sizing->room_since_ns = 0;
        return INT64_MAX;
    }
    sizing->room_since_ns = sizing->room_since_ns != 0 ? sizing->room_since_ns : sight->now_ns;
    int64_t due_ns = DL_MAX(sizing->room_since_ns + sight->settle_ns, sizing->connected_ns + sizing->start_ns);
    return DL_MAX(due_ns, sizing->paused_until_ns);
}

int64_t op_sizing_spares_due(const struct op_sizing *sizing)
{
    return sizing->connected_ns == 0 && sizing->flaps > 0 ? INT64_MAX : sizing->paused_until_ns;
}

void op_sizing_on_loss(struct op_sizing *sizing)
{
    sizing->flaps = DL_MIN(sizing->flaps + (sizing->has_grown ? 1 : 0), DOUBLINGS_MAX);
    sizing->has_grown = false;
}

bool op_sizing_on_crash(struct op_sizing *sizing, struct op_sizes sizes, struct op_size_record *record, bool is_certain,
                        int64_t now_ns)
{
    bool is_proven = record->proven != 0 && record->proven <= sizing->size;
    if (sizing->size >= sizes.max || is_proven || (++sizing->crashes < CRASHES_TO_EXCLUDE && !is_certain)) {
        return false;
    }
    sizing->crashes = 0;
    bool is_in_force = now_ns < record->until_ns;
    record->excluded = is_in_force ? DL_MAX(record->excluded, sizing->size) : sizing->size;
    if (!is_in_force) {
        record->until_ns = now_ns + (EXCLUDED_NS << DL_MIN(record->exclusions, DOUBLINGS_MAX));
        record->exclusions++;
    }
    return true;
}
