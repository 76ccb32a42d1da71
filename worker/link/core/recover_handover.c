/* Confirms this learner's training state, and bounds its search for a peer's (see recover_handover.h). */
#include "worker/link/core/recover_handover.h"

#include "common/mem.h"
#include "worker/link/core/state.h"

/* Peers that take steps and yet give nothing are unreachable. The syncer notices a pause within half a timeout or four
 * steps, so the joiner tries for well longer than that. */
#define FAILING_TIMEOUTS 2
#define FAILING_STEPS 12
#define FAILING_ROUNDS_MIN 3

void wk_handover_confirm(struct wk_link *link, struct dl_handover handover)
{
    link->recover.handover.confirmed = handover;
    for (uint32_t i = 0; i < link->shards; i++) {
        link->recover.handover.is_due[i] = true;
    }
}

struct dl_handover wk_handover_confirmed(const struct wk_link *link)
{
    return link->recover.handover.confirmed;
}

void wk_handover_ask(struct wk_link *link, int64_t now_ns)
{
    struct wk_handover *handover = &link->recover.handover;
    handover->first_asked_ns = handover->rounds++ == 0 ? now_ns : handover->first_asked_ns;
    handover->asked_ns = now_ns;
    handover->answer.outlook = DL_OUTLOOK_NONE;
    handover->is_asking = handover->is_due[0] = true;
}

const struct dl_wire_peers *wk_handover_answer(const struct wk_link *link)
{
    return link->recover.handover.answer.outlook != DL_OUTLOOK_NONE ? &link->recover.handover.answer : NULL;
}

enum wk_search wk_handover_conclude(struct wk_link *link, int64_t now_ns, int64_t limit_ns)
{
    struct wk_handover *handover = &link->recover.handover;
    uint8_t outlook = handover->answer.outlook;
    handover->is_asking = false;
    if (outlook == DL_OUTLOOK_NOBODY) {
        return WK_SEARCH_NOBODY;
    }
    bool is_unreachable = outlook == DL_OUTLOOK_UNREACHABLE;
    if (outlook == DL_OUTLOOK_READY) {
        int64_t patience_ns = WK_NS_PER_MS * (FAILING_TIMEOUTS * (int64_t)link->conns[0].timeout_ms +
                                              FAILING_STEPS * (int64_t)handover->answer.peers[0].step_ms);
        handover->failing_ns += DL_MIN(now_ns - handover->asked_ns, patience_ns / FAILING_ROUNDS_MIN + 1);
        is_unreachable = handover->failing_ns >= patience_ns;
    }
    return is_unreachable || now_ns - handover->first_asked_ns >= limit_ns ? WK_SEARCH_GIVEN_UP : WK_SEARCH_AGAIN;
}

/* The question or its answer may have been lost with the last connection. */
void wk_handover_on_welcome(struct wk_link *link, uint32_t shard)
{
    link->recover.handover.is_due[shard] |= shard == 0 && link->recover.handover.is_asking;
}

void wk_handover_on_peers(struct wk_link *link, const struct dl_wire_peers *peers)
{
    if (link->recover.handover.is_asking) {
        link->recover.handover.is_asking = false;
        link->recover.handover.answer = *peers;
    }
}

bool wk_handover_is_due(const struct wk_link *link, uint32_t shard)
{
    return link->recover.handover.is_due[shard];
}

void wk_handover_fill(struct wk_link *link, uint32_t shard, struct dl_wire_heartbeat *heartbeat)
{
    link->recover.handover.is_due[shard] = false;
    heartbeat->handover = link->recover.handover.confirmed;
    heartbeat->asks_peers = shard == 0 && link->recover.handover.is_asking;
}
