/* What the link decides while a joiner recovers from a peer: whom to ask, what the syncer confirms, when to give up. */
#include "worker/link/core/recover.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/job.h"
#include "worker/link/core/notes.h"
#include "worker/link/core/recover_internal.h"
#include "worker/link/core/update.h"

/* --- messages ---------------------------------------------------------------------------------------------------- */

bool wk_recover_is_over(const struct wk_link *link)
{
    return link->recover.state == WK_RECOVER_OFF || link->recover.state == WK_RECOVER_OVER;
}

bool wk_recover_asks(const struct wk_link *link)
{
    return !wk_recover_is_over(link);
}

/* Tells the shard about whatever it may hold back. */
static void tell_again(struct wk_link *link, uint32_t shard)
{
    WK_FOR_SHARD(link, shard, p)
    {
        const struct wk_fragment *fragment = &link->fragments[p];
        struct wk_offered *offered = &link->recover.offered[p];
        offered->is_confirmed = false;
        offered->held_due = !fragment->adopted || offered->offer.version > fragment->version;
    }
}

void wk_recover_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard)
{
    link->recover.welcomed_ns = DL_MIN(link->recover.welcomed_ns, now_ns);
    link->recover.peers_heard[shard] = false;
}

void wk_recover_forget(struct wk_link *link, uint32_t shard)
{
    link->recover.peers_heard[shard] = false;
    WK_FOR_SHARD(link, shard, p)
    {
        struct wk_offered *offered = &link->recover.offered[p];
        offered->held_due = offered->is_confirmed = false;
    }
}

static void add_candidate(struct wk_recover *recover, const struct dl_wire_peer *peer)
{
    if (peer->serve[0] == 0 || peer->uid[0] == 0) {
        return;
    }
    for (uint32_t i = 0; i < recover->count; i++) {
        struct wk_candidate *known = &recover->candidates[i];
        if (known->peer.nonce == peer->nonce && strcmp(known->peer.uid, peer->uid) == 0) {
            known->named++;
            known->tried = known->tried && strcmp(known->peer.serve, peer->serve) == 0;
            known->peer = *peer;
            return;
        }
    }
    if (recover->count < WK_CANDIDATES_MAX) {
        recover->candidates[recover->count++] = (struct wk_candidate){.peer = *peer, .named = 1};
    }
}

void wk_recover_on_peers(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_peers *peers)
{
    struct wk_recover *recover = &link->recover;
    link->recover.peers_heard[shard] = true;
    if (wk_recover_is_over(link)) {
        tell_again(link, shard); /* It was asked before recovery ended: it need not hold anything back. */
        return;
    }
    recover->since_ns = DL_MIN(recover->since_ns, now_ns);
    for (uint32_t i = 0; i < peers->count; i++) {
        add_candidate(recover, &peers->peers[i]);
    }
    if (recover->told) {
        tell_again(link, shard);
    }
}

void wk_recover_on_held(struct wk_link *link, const struct dl_wire_held *held)
{
    struct wk_offered *offered = &link->recover.offered[held->fragment];
    if (offered->offer.version == 0 || offered->held_due || !link->recover.told) {
        return; /* An answer to what was said before. */
    }
    offered->is_confirmed =
        held->version == offered->offer.version && held->content_hash == offered->offer.content_hash;
    if (!offered->is_confirmed) {
        offered->offer.version = 0;
    }
}

bool wk_recover_send(struct wk_link *link, uint32_t shard, struct dl_wire_message *out)
{
    WK_FOR_SHARD(link, shard, p)
    {
        struct wk_offered *offered = &link->recover.offered[p];
        if (offered->held_due) {
            offered->held_due = false;
            out->type = DL_WIRE_HELD;
            out->as.held = (struct dl_wire_held){
                .fragment = p,
                .version = offered->offer.version,
                .content_hash = offered->offer.version == 0 ? 0 : offered->offer.content_hash,
            };
            return true;
        }
    }
    if (link->recover.recovered_due[shard]) {
        link->recover.recovered_due[shard] = false;
        out->type = DL_WIRE_RECOVERED;
        out->as.recovered = link->recover.report;
        return true;
    }
    return false;
}

/* --- the trainer's side ------------------------------------------------------------------------------------------ */

bool wk_recover_step(struct wk_link *link, int64_t now_ns, int64_t *until_ns)
{
    struct wk_recover *recover = &link->recover;
    if (recover->state == WK_RECOVER_FETCHING) {
        wk_job_on_progress(link, now_ns); /* A fetch has its own limits, and must not use up the join timeout. */
    }
    if (recover->state != WK_RECOVER_ASKING) {
        return recover->state == WK_RECOVER_FETCHING;
    }
    if (link->boundary.joined) {
        wk_link_on_recovered(link, NULL); /* Everything has come from the syncer already. */
    }
    if (link->boundary.joined || recover->since_ns == INT64_MAX) {
        return false;
    }
    bool all = true;
    for (uint32_t i = 0; i < link->shards; i++) {
        all = all && link->recover.peers_heard[i];
    }
    int64_t bound_ns = recover->since_ns + WK_GATHER_MS * WK_NS_PER_MS;
    if (!all && now_ns < bound_ns) {
        *until_ns = bound_ns;
        return false;
    }
    if (recover->count == 0) {
        wk_link_on_recovered(link, NULL);
        return false;
    }
    recover->state = WK_RECOVER_FETCHING;
    return true;
}

bool wk_recover_goes_first(struct wk_link *link, int64_t now_ns, struct wk_step *step)
{
    if (wk_recover_is_over(link) || link->recover.asked) {
        return false;
    }
    if (wk_recover_step(link, now_ns, &step->until_ns)) {
        step->type = WK_STEP_FETCH;
        return true;
    }
    int64_t bound_ns = link->recover.welcomed_ns + WK_PEERS_MS * WK_NS_PER_MS;
    step->type = WK_STEP_WAIT;
    step->until_ns = DL_MIN(step->until_ns, bound_ns);
    return !wk_recover_is_over(link) && now_ns < bound_ns;
}

bool wk_link_next_peer(struct wk_link *link, struct dl_wire_peer *out)
{
    link->recover.asked = true;
    struct wk_candidate *best = NULL;
    for (uint32_t i = 0; i < link->recover.count; i++) {
        struct wk_candidate *candidate = &link->recover.candidates[i];
        if (!candidate->tried && (best == NULL || candidate->named > best->named)) {
            best = candidate;
        }
    }
    if (best == NULL) {
        return false;
    }
    best->tried = true;
    *out = best->peer;
    return true;
}

void wk_link_on_offers(struct wk_link *link, const struct wk_offer *offers)
{
    assert(link->recover.state == WK_RECOVER_FETCHING);
    link->recover.told = false;
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        const struct wk_fragment *fragment = &link->fragments[p];
        struct wk_offered *offered = &link->recover.offered[p];
        if (wk_version_held(fragment) >= offers[p].version && fragment->adopted) {
            offered->offer = (struct wk_offer){0}; /* It has it already, and the syncer knows. */
            continue;
        }
        offered->offer = offers[p];
        offered->is_confirmed = offered->held_due = false;
    }
}

void wk_link_tell_offers(struct wk_link *link)
{
    assert(link->recover.state == WK_RECOVER_FETCHING);
    link->recover.told = true;
    for (uint32_t i = 0; i < link->shards; i++) {
        if (link->conns[i].state == WK_CONN_READY) {
            tell_again(link, i);
        }
    }
}

enum wk_offer_state wk_link_offer(const struct wk_link *link, uint32_t p)
{
    const struct wk_fragment *fragment = &link->fragments[p];
    const struct wk_offered *offered = &link->recover.offered[p];
    if (offered->offer.version == 0 || wk_version_held(fragment) >= offered->offer.version) {
        return WK_OFFER_SKIP;
    }
    return offered->is_confirmed ? WK_OFFER_TAKE : WK_OFFER_WAIT;
}

bool wk_link_adopt(struct wk_link *link, uint32_t p)
{
    struct wk_offered *offered = &link->recover.offered[p];
    if (wk_link_offer(link, p) != WK_OFFER_TAKE) {
        return false;
    }
    wk_update_adopt(link, p, &offered->offer);
    return true;
}

void wk_link_on_recovered(struct wk_link *link, const struct dl_wire_recovered *report)
{
    struct wk_recover *recover = &link->recover;
    recover->state = WK_RECOVER_OVER;
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        link->recover.offered[p].offer = (struct wk_offer){0};
    }
    for (uint32_t i = 0; i < link->shards; i++) {
        if (link->conns[i].state == WK_CONN_READY && recover->count > 0) {
            tell_again(link, i);
        }
        link->recover.recovered_due[i] = report != NULL;
    }
    if (report == NULL) {
        return;
    }
    recover->report = *report;
    wk_link_tape(link, "state", DL_TAPE_NO_FRAGMENT, report->nonce, report->step, report->learner, report->uid);
    wk_note(link, 1, "state taken over from learner=%u uid=%s peer_step=%llu bytes=%llu seconds=%.2f%s",
            report->learner, report->uid, (unsigned long long)report->step, (unsigned long long)report->bytes,
            (double)report->ns / 1e9, report->has_skipped != 0 ? " moments=skipped" : "");
}

/* --- small things ------------------------------------------------------------------------------------------------ */

enum dl_codec wk_link_broadcast_codec(const struct wk_link *link)
{
    return link->terms.broadcast;
}

void wk_link_set_serve(struct wk_link *link, const char *address, const char *fingerprint)
{
    snprintf(link->recover.serve, sizeof link->recover.serve, "%s", address);
    snprintf(link->recover.serve_fingerprint, sizeof link->recover.serve_fingerprint, "%s", fingerprint);
}

const char *wk_link_serve_key(const struct wk_link *link)
{
    return link->terms.serve_key;
}

void wk_link_base(const struct wk_link *link, uint32_t p, struct wk_offer *out)
{
    const struct wk_fragment *fragment = &link->fragments[p];
    *out = (struct wk_offer){.version = fragment->adopted ? fragment->version : 0, .round = fragment->round};
}

void wk_link_identity(const struct wk_link *link, const char **uid, uint64_t *nonce)
{
    *uid = link->identity.uid;
    *nonce = link->identity.nonce;
}
