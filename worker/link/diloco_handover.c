/* The public calls that confirm a learner's training state to the job, and search for a peer's after the join. */
#include <assert.h>

#include "common/clock.h"
#include "common/mem.h"
#include "worker/link/core/recover_handover.h"
#include "worker/link/diloco_internal.h"

#define ROUND_NS DL_NS_PER_SECOND /* The least time between two questions. */

static_assert((int)DILOCO_STATE_LOADING == DL_HOLDING_LOADING && (int)DILOCO_STATE_SEEKING == DL_HOLDING_SEEKING &&
                  (int)DILOCO_STATE_LACKING == DL_HOLDING_LACKS && (int)DILOCO_STATE_HELD == DL_HOLDING_HAS &&
                  (int)DILOCO_FROM_PEER == DL_ORIGIN_PEER && (int)DILOCO_FROM_STORE == DL_ORIGIN_STORED &&
                  (int)DILOCO_FRESH == DL_ORIGIN_FRESH && (int)DILOCO_SKIPPED == DL_ORIGIN_SKIPPED,
              "the public values are those of the wire");

int diloco_confirm_state(struct diloco *d, enum diloco_holding holding, enum diloco_origin moments,
                         enum diloco_origin essential, struct diloco_error *error)
{
    if (d == NULL || d->role != DILOCO_LEARNER || (unsigned)holding > DILOCO_STATE_HELD ||
        (unsigned)moments > DILOCO_SKIPPED || (unsigned)essential > DILOCO_FRESH) {
        return wk_set_error(error, DILOCO_EINVAL,
                            "confirm state: only for a learner, with values of the enums; only moments can be skipped");
    }
    d->handover = (struct dl_handover){(uint8_t)holding, (uint8_t)moments, (uint8_t)essential};
    if (d->net != NULL) {
        pthread_mutex_lock(&d->hub.lock);
        wk_handover_confirm(d->hub.link, d->handover);
        pthread_mutex_unlock(&d->hub.lock);
        wk_net_wake(&d->hub);
    }
    char text[DL_HANDOVER_TEXT_MAX];
    const struct dl_wire_recovered *report = wk_recovery_report(&d->recovery);
    dl_handover_text((enum dl_origin)moments, (enum dl_origin)essential, report != NULL ? (int32_t)report->learner : -1,
                     text);
    return wk_set_error(error, DILOCO_CONTINUE, "%s", text);
}

void wk_confirm_by_default(struct diloco *d)
{
    struct wk_link_view view;
    wk_link_view(d->hub.link, &view);
    const struct dl_wire_recovered *report = wk_recovery_report(&d->recovery);
    bool has_peer = report != NULL;
    if (d->handover.holding != DL_HOLDING_UNKNOWN || d->recovery.state_count == 0 ||
        (!has_peer && view.tokens_all == 0)) {
        return;
    }
    bool has_skipped = has_peer && report->has_skipped != 0;
    d->handover.moments = has_skipped ? DL_ORIGIN_SKIPPED : has_peer ? DL_ORIGIN_PEER : DL_ORIGIN_FRESH;
    d->handover.essential = has_skipped ? DL_ORIGIN_PEER : DL_ORIGIN_NONE;
    wk_handover_confirm(d->hub.link, d->handover);
    wk_net_wake(&d->hub);
}

static bool is_ending(const struct diloco *d)
{
    struct wk_link_view view;
    struct wk_outcome outcome;
    wk_link_view(d->hub.link, &view);
    wk_link_outcome(d->hub.link, &outcome);
    return view.is_ending || outcome.end != WK_END_NONE;
}

/* Asks shard 0 for peers once, and tries those. Called and returns with the lock held. */
static int search_once(struct diloco *d, struct diloco_error *error)
{
    struct wk_hub *hub = &d->hub;
    int64_t began_ns = dl_now_ns(), limit_ns = (int64_t)(d->join_timeout_seconds * (double)DL_NS_PER_SECOND);
    wk_handover_ask(hub->link, began_ns);
    while (wk_handover_answer(hub->link) == NULL && !is_ending(d) && dl_now_ns() - began_ns < limit_ns) {
        wk_wait_until(hub, dl_now_ns() + ROUND_NS);
    }
    if (is_ending(d)) {
        return DILOCO_STATE_ELSEWHERE;
    }
    const struct dl_wire_peers *answer = wk_handover_answer(hub->link);
    if (answer != NULL && answer->count > 0) {
        const struct dl_wire_peers peers = *answer;
        struct dl_err err;
        pthread_mutex_unlock(&hub->lock);
        enum dl_rc rc = wk_recovery_fetch_again(&d->recovery, hub, &peers, &err);
        pthread_mutex_lock(&hub->lock);
        if (rc != DL_OK) {
            return wk_from_err(error, &err);
        }
        if (wk_recovery_report(&d->recovery) != NULL) {
            wk_confirm_by_default(d);
            return DILOCO_STATE_FOUND;
        }
        if (wk_fetch_found_other_state(d->recovery.fetch)) {
            return DILOCO_STATE_NOWHERE;
        }
    }
    while (answer != NULL && answer->outlook >= DL_OUTLOOK_WAIT && dl_now_ns() < began_ns + ROUND_NS) {
        wk_wait_until(hub, began_ns + ROUND_NS);
    }
    enum wk_search search = wk_handover_conclude(hub->link, dl_now_ns(), limit_ns);
    return search == WK_SEARCH_AGAIN    ? DILOCO_STATE_AWAITED
           : search == WK_SEARCH_NOBODY ? DILOCO_STATE_NOWHERE
                                        : DILOCO_STATE_ELSEWHERE;
}

int diloco_seek_state(struct diloco *d, struct diloco_info *info, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->role != DILOCO_LEARNER) {
        return wk_set_error(error, DILOCO_EINVAL, "seek state: only for a learner that has joined");
    }
    if (wk_recovery_report(&d->recovery) != NULL) {
        return DILOCO_STATE_FOUND;
    }
    bool is_needed = d->handover.holding == DL_HOLDING_SEEKING || wk_recovery_moments(&d->recovery) == WK_MOMENTS_AWAIT;
    if (!is_needed || d->phase == WK_PHASE_OVER || d->recovery.state_count == 0 || d->hub.token == NULL) {
        return DILOCO_STATE_NOWHERE;
    }
    (void)diloco_pause(d, WK_TIMEOUT_MAX_S, NULL); /* The search has limits of its own, so this is no hang. */
    pthread_mutex_lock(&d->hub.lock);
    int result = search_once(d, error);
    wk_fill_info(d, info);
    pthread_mutex_unlock(&d->hub.lock);
    (void)diloco_pause(d, 0, NULL);
    return result;
}
