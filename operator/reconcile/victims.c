/* Chooses who leaves a node for waiting pods (see victims.h). */
#include "operator/reconcile/victims.h"

#include "common/mem.h"

#define ROUNDING 1e-6 /* The error in a sum of CPUs. */

static bool is_vacant(const struct op_node_room *room, const struct op_node_device *device)
{
    return device->occupant == OP_DEVICE_FREE ||
           (device->occupant >= 0 &&
            (room->occupants[device->occupant].goes || room->occupants[device->occupant].is_leaving));
}

static bool take(struct op_node_room *room, const struct op_device_need *need)
{
    struct op_node_device *end = room->devices + room->device_count;
    uint32_t matching = 0, vacant = 0;
    for (const struct op_node_device *it = room->devices; it < end; it++) {
        bool matches = op_filter_matches(&need->filter, it->device);
        matching += matches;
        vacant += matches && !it->is_used && is_vacant(room, it);
    }
    uint32_t wanted = need->count != 0 ? need->count : DL_MAX(matching, 1u);
    if (vacant < wanted) {
        return false;
    }
    for (struct op_node_device *it = room->devices; wanted > 0; it++) {
        if (!it->is_used && is_vacant(room, it) && op_filter_matches(&need->filter, it->device)) {
            it->is_used = true;
            wanted--;
        }
    }
    return true;
}

static bool has_devices(struct op_node_room *room, const struct op_demand *demand)
{
    bool is_met = true;
    for (uint32_t i = 0; i < room->device_count; i++) {
        room->devices[i].is_used = false;
    }
    for (const struct op_device_need *need = demand->needs; need < demand->needs + demand->need_count; need++) {
        if (!need->is_alternative && !is_met) {
            return false;
        }
        is_met = (need->is_alternative && is_met) || take(room, need);
    }
    return is_met;
}

static bool fits(struct op_node_room *room, const struct op_demand *demand)
{
    for (uint32_t kind = 0; kind < OP_AMOUNTS_MAX; kind++) {
        double free = room->free[kind];
        for (const struct op_occupant *it = room->occupants; it < room->occupants + room->occupant_count; it++) {
            free += it->goes || it->is_leaving ? it->amounts[kind] : 0;
        }
        if (demand->amounts[kind] > 0 && demand->amounts[kind] > free + ROUNDING) {
            return false;
        }
    }
    return has_devices(room, demand);
}

static struct op_cost cost_of(const struct op_occupant *occupant)
{
    return (struct op_cost){.pods = occupant->pods, .priority = occupant->priority, .tier = occupant->tier};
}

bool op_cost_is_less(const struct op_cost *a, const struct op_cost *b)
{
    if (a->pods == 0 || b->pods == 0) {
        return a->pods < b->pods;
    }
    if (a->priority != b->priority) {
        return a->priority < b->priority;
    }
    return a->tier != b->tier ? a->tier < b->tier : a->pods < b->pods;
}

/* Whether `a` is given up before `b`. The order is total. */
static bool goes_before(const struct op_occupant *a, const struct op_occupant *b)
{
    struct op_cost one = cost_of(a), other = cost_of(b);
    return op_cost_is_less(&one, &other) || (!op_cost_is_less(&other, &one) && a < b);
}

static bool is_eligible(const struct op_occupant *occupant, const struct op_demand *demand)
{
    return !occupant->is_leaving && occupant->priority < demand->priority && occupant->pool != demand->own_pool;
}

static bool may_go(const struct op_node_room *room, const struct op_occupant *occupant, const struct op_demand *demand)
{
    uint32_t earlier = 0;
    for (const struct op_occupant *it = room->occupants; it < room->occupants + room->occupant_count; it++) {
        earlier += it->pool == occupant->pool && is_eligible(it, demand) && goes_before(it, occupant);
    }
    return is_eligible(occupant, demand) && earlier < occupant->surplus;
}

/* Returns the most important occupant that goes and ranks below `above`, which may be NULL. */
static struct op_occupant *next_victim(struct op_node_room *room, const struct op_occupant *above)
{
    struct op_occupant *next = NULL;
    for (struct op_occupant *it = room->occupants; it < room->occupants + room->occupant_count; it++) {
        if (it->goes && (above == NULL || goes_before(it, above)) && (next == NULL || goes_before(next, it))) {
            next = it;
        }
    }
    return next;
}

bool op_victims_choose(struct op_node_room *room, const struct op_demand *demand, struct op_cost *cost)
{
    for (struct op_occupant *it = room->occupants; it < room->occupants + room->occupant_count; it++) {
        it->goes = may_go(room, it, demand);
    }
    if (!fits(room, demand)) {
        return false;
    }
    *cost = (struct op_cost){.priority = INT32_MIN};
    for (struct op_occupant *it = next_victim(room, NULL); it != NULL; it = next_victim(room, it)) {
        it->goes = false;
        it->goes = !fits(room, demand);
        if (it->goes) {
            *cost = (struct op_cost){cost->pods + it->pods, DL_MAX(cost->priority, it->priority),
                                     DL_MAX(cost->tier, it->tier)};
        }
    }
    return true;
}
