/* The transitions of a learner's exchange (cycle.h). */
#include "syncer/core/cycle.h"

#include "common/mem.h"

/* Messages cross on the wire, so an event that ends one state leaves the others as they are. */
static void leave(struct sy_cycle *cycle, enum sy_cycle_state state)
{
    cycle->state = cycle->state == state ? SY_CYCLE_TRAINING : cycle->state;
}

void sy_cycle_step(struct sy_cycle *cycle, enum sy_cycle_event event, uint64_t version)
{
    switch (event) {
    case SY_CYCLE_ON_HELLO:
        cycle->state = SY_CYCLE_TRAINING;
        cycle->min_base = cycle->sent_version = version;
        cycle->pushed_base = cycle->pushed_base == version ? version : 0;
        cycle->is_announced = version > 0;
        cycle->is_withdrawn = cycle->is_catching_up = cycle->has_final_pull = false;
        break;
    case SY_CYCLE_ON_PULL: cycle->state = SY_CYCLE_PULLED; break;
    case SY_CYCLE_ON_DECLINE:
        leave(cycle, SY_CYCLE_PULLED);
        cycle->has_final_pull = false;
        break;
    case SY_CYCLE_ON_PUSH:
        cycle->state = SY_CYCLE_PUSHED;
        cycle->pushed_base = version;
        cycle->must_reset = false;
        break;
    case SY_CYCLE_ON_RETURN:
        leave(cycle, SY_CYCLE_PUSHED);
        cycle->has_final_pull = false;
        break;
    case SY_CYCLE_ON_REJECT: cycle->must_reset = true; break;
    case SY_CYCLE_ON_ACCEPT: cycle->merged_base = version; break;
    case SY_CYCLE_ON_COMMIT: cycle->merged_into = version; break;
    case SY_CYCLE_ON_DUE:
        cycle->state = SY_CYCLE_UPDATING;
        cycle->min_base = version;
        cycle->is_withdrawn = cycle->is_catching_up = false;
        break;
    case SY_CYCLE_ON_WITHDRAW:
        leave(cycle, SY_CYCLE_UPDATING);
        cycle->min_base = cycle->sent_version;
        cycle->is_withdrawn = true;
        break;
    case SY_CYCLE_ON_SEND:
    case SY_CYCLE_ON_SEND_STEP:
    case SY_CYCLE_ON_SEND_LOSSY:
        leave(cycle, SY_CYCLE_UPDATING);
        cycle->sent_version = version;
        cycle->is_announced = false;
        cycle->pushed_base = cycle->pushed_base < version ? cycle->pushed_base : 0; /* That copy is being replaced. */
        cycle->is_catching_up = event == SY_CYCLE_ON_SEND_STEP;
        cycle->is_quantized = event == SY_CYCLE_ON_SEND_LOSSY;
        cycle->mirrored = cycle->is_quantized ? version : 0;
        cycle->last_quantized = DL_MAX(cycle->last_quantized, cycle->mirrored);
        break;
    }
}
