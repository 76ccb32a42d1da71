/* Shows the link's state to the shell, and checks its invariants for tests and simulation. */
#include <assert.h>
#include <string.h>

#include "common/mem.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/lease.h"

const char *wk_link_trouble(const struct wk_link *link)
{
    return link->contact.trouble;
}

bool wk_link_is_joined(const struct wk_link *link)
{
    return link->boundary.joined;
}

const struct dl_layout *wk_link_layout(const struct wk_link *link)
{
    return link->terms.layout;
}

void wk_link_outcome(const struct wk_link *link, struct wk_outcome *outcome)
{
    *outcome = link->ending.outcome;
}

void wk_link_fragment(const struct wk_link *link, uint32_t fragment, struct dl_wire_fragment *out)
{
    assert(fragment < wk_fragment_count(link));
    wk_fragment_wire(link, fragment, out);
}

const char *wk_link_data_before(const struct wk_link *link)
{
    return link->terms.data_before;
}

void wk_link_view(const struct wk_link *link, struct wk_link_view *view)
{
    uint32_t stopped = 0;
    for (uint32_t i = 0; i < link->shards; i++) {
        stopped += link->conns[i].stopped;
    }
    *view = (struct wk_link_view){
        .is_ending = link->ending.outcome.end != WK_END_NONE || stopped == link->shards,
        .learner = link->terms.learner < 0 ? 0 : (uint32_t)link->terms.learner,
        .shards = link->shards,
        .step = link->boundary.step,
        .tokens = link->boundary.tokens,
        .ensemble_step = link->job.step,
        .tokens_all = link->counts.tokens,
        .token_budget = link->terms.token_budget,
        .learners = link->terms.learners,
        .learners_training = link->job.training,
        .loss = link->job.loss,
        .validation_loss = link->job.validation_loss,
        .job_steps = link->job.job_steps,
        .step_tokens = link->terms.step_tokens,
        .run = link->terms.run,
        .refused = link->job.refused,
        .is_main = link->job.main == DL_MAIN_YES || (link->job.main == DL_MAIN_UNKNOWN && link->terms.learner == 0),
        .settings_changes = link->terms.settings_changes,
        .updates_applied = link->boundary.updates_applied,
        .pushes_sent = link->pushes.sent,
        .progress_ns = link->job.progress_ns,
        .last_round = link->boundary.last_round,
        .waited_ns = link->waits.waited_ns,
        .busy_ns = link->boundary.busy_ns,
        .reconnects = link->contact.reconnects,
        .tape_made = link->tape.made,
        .tape_lost = link->tape.lost,
    };
    memcpy(view->verdicts, link->job.verdicts, sizeof view->verdicts);
    for (uint32_t i = 0; i < link->shards; i++) {
        view->connected += link->conns[i].state == WK_CONN_READY;
    }
}

static const char *check_fragment(const struct wk_link *link, uint32_t p)
{
    const struct wk_fragment *fragment = &link->fragments[p];
    const struct wk_conn *conn = &link->conns[wk_shard_of(link, p)];
    unsigned receiving = 0;
    if (fragment->push.state == WK_PUSH_COPYING && (fragment->push.dropped || !link->boundary.joined)) {
        return "a copy goes on that nobody waits for";
    }
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        const struct wk_slot *slot = &fragment->slots[i];
        receiving += slot->state == WK_SLOT_RECEIVING;
        if (slot->state != WK_SLOT_FREE && slot->received > slot->update.bytes) {
            return "a slot received more than was announced";
        }
        if (slot->state == WK_SLOT_COMPLETE && slot->received != slot->update.bytes) {
            return "a complete slot is not complete";
        }
    }
    if (receiving > 1) {
        return "two updates of one fragment are received at once";
    }
    if (conn->state != WK_CONN_READY && !conn->close_wanted &&
        (fragment->pulled || fragment->none_due || receiving > 0 || link->waits.pulls[wk_shard_of(link, p)].is_set ||
         link->waits.updates[p].is_set)) {
        return "something of a lost connection is left";
    }
    if (fragment->push.state == WK_PUSH_MISSED &&
        (!link->identity.keep_missed || fragment->push.seed || fragment->push.kept)) {
        return "a push waits for a round that it cannot be for";
    }
    if (fragment->push.offset > fragment->push.head.bytes) {
        return "more of a push was sent than it has";
    }
    if (fragment->steps > link->boundary.step || fragment->tokens > link->boundary.tokens) {
        return "a fragment counts more than was trained";
    }
    return NULL;
}

const char *wk_link_check(const struct wk_link *link)
{
    const char *lease_fault = wk_lease_check(link);
    if (lease_fault != NULL) {
        return lease_fault;
    }
    bool all_adopted = link->terms.layout != NULL;
    uint32_t copying = 0;
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        const char *fault = check_fragment(link, p);
        if (fault != NULL) {
            return fault;
        }
        all_adopted = all_adopted && link->fragments[p].adopted;
        copying += link->fragments[p].push.state == WK_PUSH_COPYING;
    }
    if (copying > 1) {
        return "more than one copy goes on over a boundary";
    }
    if (link->boundary.joined != all_adopted) {
        return "joined means that every fragment has been adopted";
    }
    for (uint32_t i = 0; i < link->shards; i++) {
        const struct wk_conn *conn = &link->conns[i];
        if (conn->state == WK_CONN_READY && link->terms.layout == NULL) {
            return "a connection is ready without a layout";
        }
        if (link->tape.acked[i] > link->tape.sent[i] || link->tape.sent[i] > link->tape.made) {
            return "more of the tape is acknowledged than was sent, or sent than was made";
        }
        if (link->tape.lost == 0 && link->tape.acked[i] + 1 < link->tape.first) {
            return "an entry of the tape is gone that a shard lacks";
        }
    }
    return NULL;
}
