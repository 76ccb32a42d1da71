/* The transitions of a learner's exchange (cycle.h). */
#include "syncer/core/exchange/cycle.h"

#include "common/mem.h"

/* The state after each event. Messages cross on the wire, and a learner can reconnect at any time, so an event may find
 * the cycle in another state than the one that it ends. It then leaves that state alone. */
/* clang-format off */
#define TRAINING SY_CYCLE_TRAINING
#define PULLED SY_CYCLE_PULLED
#define PUSHED SY_CYCLE_PUSHED
#define UPDATING SY_CYCLE_UPDATING
static const enum sy_cycle_state next_state[][SY_CYCLE_UPDATING + 1] = {
    /*                  from:   TRAINING  PULLED    PUSHED    UPDATING */
    [SY_CYCLE_ON_HELLO] =      {TRAINING, TRAINING, TRAINING, TRAINING},
    [SY_CYCLE_ON_PULL] =       {PULLED,   PULLED,   PULLED,   PULLED},
    [SY_CYCLE_ON_DECLINE] =    {TRAINING, TRAINING, PUSHED,   UPDATING},
    [SY_CYCLE_ON_PUSH] =       {PUSHED,   PUSHED,   PUSHED,   PUSHED},
    [SY_CYCLE_ON_RETURN] =     {TRAINING, PULLED,   TRAINING, UPDATING},
    [SY_CYCLE_ON_REJECT] =     {TRAINING, PULLED,   PUSHED,   UPDATING},
    [SY_CYCLE_ON_ACCEPT] =     {TRAINING, PULLED,   PUSHED,   UPDATING},
    [SY_CYCLE_ON_COMMIT] =     {TRAINING, PULLED,   PUSHED,   UPDATING},
    [SY_CYCLE_ON_DUE] =        {UPDATING, UPDATING, UPDATING, UPDATING},
    [SY_CYCLE_ON_DUE_NEW] =    {UPDATING, UPDATING, UPDATING, UPDATING},
    [SY_CYCLE_ON_WITHDRAW] =   {TRAINING, PULLED,   PUSHED,   TRAINING},
    [SY_CYCLE_ON_SEND] =       {TRAINING, PULLED,   PUSHED,   TRAINING},
    [SY_CYCLE_ON_SEND_STEP] =  {TRAINING, PULLED,   PUSHED,   TRAINING},
    [SY_CYCLE_ON_SEND_LOSSY] = {TRAINING, PULLED,   PUSHED,   TRAINING},
    [SY_CYCLE_ON_ASK] =        {TRAINING, PULLED,   PUSHED,   UPDATING},
    [SY_CYCLE_ON_ASK_FINAL] =  {TRAINING, PULLED,   PUSHED,   UPDATING},
    [SY_CYCLE_ON_FLUSH] =      {TRAINING, PULLED,   PUSHED,   UPDATING},
    [SY_CYCLE_ON_HELD] =       {TRAINING, PULLED,   PUSHED,   UPDATING},
    [SY_CYCLE_ON_FLOOR] =      {TRAINING, PULLED,   PUSHED,   UPDATING},
};
/* clang-format on */
_Static_assert(DL_COUNT_OF(next_state) == SY_CYCLE_ON_FLOOR + 1, "every event has its row");

void sy_cycle_init(struct sy_cycle *cycle, bool must_reset)
{
    *cycle = (struct sy_cycle){.must_reset = must_reset, .awaits_reset = must_reset};
}

void sy_cycle_hello(struct sy_cycle *cycle, struct sy_cycle_hello hello)
{
    /* This process cannot know whether a push on an earlier version was merged before it met the learner. */
    cycle->floor = cycle->floor == 0 ? DL_MAX(hello.current, UINT64_C(1)) : cycle->floor;
    if (cycle->sent_version == 0) { /* Nor does it know in which form the learner got its version. */
        cycle->last_quantized = DL_MAX(cycle->last_quantized, hello.held);
    }
    /* HELLO has one flag for all fragments. Exact ones must not be sent again, or a delivery might never end. */
    cycle->is_quantized = hello.is_quantized && hello.held <= cycle->last_quantized;
    sy_cycle_step(cycle, SY_CYCLE_ON_HELLO, hello.held <= hello.current ? hello.held : 0);
}

void sy_cycle_step(struct sy_cycle *cycle, enum sy_cycle_event event, uint64_t version)
{
    cycle->state = next_state[event][cycle->state];
    switch (event) {
    case SY_CYCLE_ON_HELLO:
        cycle->min_base = cycle->sent_version = version;
        cycle->pushed_base = cycle->pushed_base == version ? version : 0;
        cycle->is_announced = version > 0;
        cycle->is_withdrawn = cycle->is_catching_up = cycle->has_final_pull = cycle->is_flushed = false;
        break;
    case SY_CYCLE_ON_PULL: break;
    case SY_CYCLE_ON_ASK:
    case SY_CYCLE_ON_DECLINE:
    case SY_CYCLE_ON_RETURN: cycle->has_final_pull = false; break;
    case SY_CYCLE_ON_ASK_FINAL: cycle->has_final_pull = true; break;
    case SY_CYCLE_ON_FLUSH: cycle->is_flushed = true; break;
    case SY_CYCLE_ON_HELD: cycle->from_peer = version; break;
    case SY_CYCLE_ON_FLOOR: cycle->floor = version; break;
    case SY_CYCLE_ON_PUSH:
        cycle->pushed_base = version;
        cycle->must_reset = cycle->awaits_reset = false;
        break;
    case SY_CYCLE_ON_REJECT: cycle->must_reset = cycle->awaits_reset = true; break;
    case SY_CYCLE_ON_ACCEPT: cycle->merged_base = version; break;
    case SY_CYCLE_ON_COMMIT: cycle->merged_into = version; break;
    case SY_CYCLE_ON_DUE:
    case SY_CYCLE_ON_DUE_NEW:
        /* A reset with every commit would leave a learner whose steps outlast a round nothing to push, ever. */
        cycle->awaits_reset &= event != SY_CYCLE_ON_DUE_NEW;
        cycle->min_base = version;
        cycle->is_withdrawn = cycle->is_catching_up = false;
        break;
    case SY_CYCLE_ON_WITHDRAW:
        cycle->min_base = cycle->sent_version;
        cycle->is_withdrawn = true;
        break;
    case SY_CYCLE_ON_SEND:
    case SY_CYCLE_ON_SEND_STEP:
    case SY_CYCLE_ON_SEND_LOSSY:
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
