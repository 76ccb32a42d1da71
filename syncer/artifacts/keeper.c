/* Decides which learner stores the optimizer state (see keeper.h). */
#include "syncer/artifacts/keeper.h"

#define SILENT_NS INT64_C(90000000000) /* Longer than a client repeats one request. */
#define ASKED_NS INT64_C(10000000000)  /* The operator repeats its request every two seconds while it waits. */

static bool is_live(const struct sy_keeper *keeper, enum dl_keeping_phase phase, int64_t now_ns)
{
    return keeper->state.phase == phase && now_ns - keeper->heard_ns < SILENT_NS;
}

static bool is_awaited(const struct sy_keeper *keeper, int64_t now_ns)
{
    return keeper->asked_ns != 0 && now_ns - keeper->asked_ns < ASKED_NS;
}

static void choose(struct sy_keeper *keeper, struct sy_applicant applicant, enum dl_keeping_phase phase, int64_t now_ns)
{
    *keeper = (struct sy_keeper){.state = {.phase = phase, .learner = applicant.learner, .bytes = applicant.bytes},
                                 .process = applicant.process,
                                 .heard_ns = now_ns,
                                 .asked_ns = keeper->process == applicant.process ? keeper->asked_ns : 0};
}

enum sy_keeper_order sy_keeper_on_offer(struct sy_keeper *keeper, struct sy_applicant from, bool is_keeper_connected,
                                        int64_t now_ns)
{
    if (from.lacks_state && keeper->state.phase == DL_KEEPING_STORED && keeper->process != from.process) {
        return SY_KEEPER_LEAVE;
    }
    if (from.is_outranked) {
        if (keeper->process == from.process && keeper->state.phase == DL_KEEPING_READY) {
            *keeper = (struct sy_keeper){0};
        }
        return SY_KEEPER_WAIT;
    }
    bool is_busy = is_live(keeper, DL_KEEPING_STORING, now_ns) ||
                   (is_live(keeper, DL_KEEPING_READY, now_ns) && is_keeper_connected);
    bool is_taken = is_awaited(keeper, now_ns) || (is_busy && keeper->state.learner != from.learner);
    /* The keeper's last offer may arrive after its claim. */
    if (keeper->process == from.process ? keeper->state.phase != DL_KEEPING_READY : is_taken) {
        return SY_KEEPER_WAIT;
    }
    choose(keeper, from, DL_KEEPING_READY, now_ns);
    return keeper->asked_ns != 0 ? SY_KEEPER_LEAVE : SY_KEEPER_KEEP;
}

void sy_keeper_on_ask(struct sy_keeper *keeper, uint32_t learner, int64_t now_ns)
{
    if (keeper->state.phase != DL_KEEPING_NONE && keeper->state.learner == learner) {
        keeper->asked_ns = now_ns;
    }
}

bool sy_keeper_on_claim(struct sy_keeper *keeper, struct sy_applicant from, bool is_last, int64_t now_ns)
{
    bool is_keeper = keeper->process == from.process, is_storing = is_live(keeper, DL_KEEPING_STORING, now_ns);
    bool is_taken = is_storing || keeper->state.phase == DL_KEEPING_STORED || is_awaited(keeper, now_ns);
    bool is_granted = is_keeper ? is_last || is_storing || keeper->asked_ns != 0 : is_last && !is_taken;
    is_granted = is_granted && !from.is_outranked;
    if (is_granted) {
        choose(keeper, from, DL_KEEPING_STORING, now_ns);
    } else if (is_keeper) {
        keeper->state.phase = DL_KEEPING_NONE;
    }
    return is_granted;
}

void sy_keeper_on_progress(struct sy_keeper *keeper, struct sy_applicant from, uint64_t stored, int64_t now_ns)
{
    choose(keeper, from, DL_KEEPING_STORING, now_ns);
    keeper->state.stored = stored;
}

void sy_keeper_on_release(struct sy_keeper *keeper, uint64_t process, bool is_stored)
{
    if (keeper->process == process) {
        keeper->state.phase = is_stored ? DL_KEEPING_STORED : DL_KEEPING_FAILED;
    }
}

struct dl_keeping sy_keeper_view(const struct sy_keeper *keeper, uint64_t room, int64_t now_ns)
{
    struct dl_keeping view = keeper->state;
    view.known = true;
    if (view.phase == DL_KEEPING_READY) {
        view.phase = !is_live(keeper, view.phase, now_ns) ? DL_KEEPING_NONE
                     : view.bytes > room                  ? DL_KEEPING_NO_ROOM
                                                          : view.phase;
    } else if (view.phase == DL_KEEPING_STORING && !is_live(keeper, view.phase, now_ns)) {
        view.phase = DL_KEEPING_FAILED;
    }
    return view;
}
