/* Keeps the optimiser state that the trainer has registered, and starts serving or fetching it. */
#include "worker/link/peers/recovery.h"

#include <stdlib.h>
#include <string.h>

#include "common/env.h"
#include "common/hash/hash.h"
#include "common/mem.h"

/* Places in the table by name for each state. Both it and state_capacity are powers of two. */
#define PLACES_PER_STATE 2

void wk_recovery_release(struct wk_recovery *recovery)
{
    wk_serve_free(dl_take(recovery->serve)); /* The server goes first, since its snapshot refers to the states. */
    wk_fetch_free(dl_take(recovery->fetch));
    free(dl_take(recovery->states));
    free(dl_take(recovery->places));
    recovery->state_count = recovery->state_capacity = 0;
}

static bool is_name(const char *name)
{
    size_t length = strlen(name);
    for (size_t i = 0; i < length; i++) {
        if (name[i] <= ' ' || name[i] == 0x7f) {
            return false;
        }
    }
    return length > 0 && length < WK_STATE_NAME_MAX;
}

/* Where the name stands in `places`, or the free place for it: one more than its index in `states`, 0 none. */
static uint32_t *place_of(const struct wk_recovery *recovery, const char *name)
{
    uint32_t mask = PLACES_PER_STATE * recovery->state_capacity - 1;
    uint32_t at = (uint32_t)dl_hash64(name, strlen(name), 0) & mask;
    while (recovery->places[at] != 0 && strcmp(recovery->states[recovery->places[at] - 1].name, name) != 0) {
        at = (at + 1) & mask;
    }
    return &recovery->places[at];
}

static enum dl_rc grow(struct wk_recovery *recovery, struct dl_err *err)
{
    uint32_t capacity = DL_MAX(64u, 2 * recovery->state_capacity);
    uint32_t *places = calloc((size_t)PLACES_PER_STATE * capacity, sizeof *places);
    struct wk_state *states = places == NULL ? NULL : realloc(recovery->states, capacity * sizeof *states);
    if (states == NULL) {
        free(places);
        return dl_err_set(err, DL_ENOMEM, "register state: no memory for %u parts", capacity);
    }
    free(recovery->places);
    recovery->states = states;
    recovery->places = places;
    recovery->state_capacity = capacity;
    for (uint32_t i = 0; i < recovery->state_count; i++) {
        *place_of(recovery, states[i].name) = i + 1;
    }
    return DL_OK;
}

enum dl_rc wk_recovery_register(struct wk_recovery *recovery, const char *name, void *data, uint64_t bytes,
                                struct dl_err *err)
{
    if (recovery->stream.read != NULL) {
        return dl_err_set(err, DL_EINVAL, "register state %.130s: before diloco_stream_state", name);
    }
    if (!is_name(name) || bytes == 0 || bytes > DL_TENSOR_ELEMENTS_MAX || recovery->state_count == WK_STATES_MAX) {
        return dl_err_set(err, DL_EINVAL,
                          "register state %.130s: a name of 1 to %d characters without blanks, at least one byte, and "
                          "at most %d parts are possible",
                          name, WK_STATE_NAME_MAX - 1, WK_STATES_MAX);
    }
    if (recovery->state_count == recovery->state_capacity && grow(recovery, err) != DL_OK) {
        return DL_ENOMEM;
    }
    uint32_t *place = place_of(recovery, name);
    if (*place != 0) {
        return dl_err_set(err, DL_EINVAL, "register state %s: registered twice", name);
    }
    struct wk_state *state = &recovery->states[recovery->state_count++];
    *state = (struct wk_state){.data = data, .bytes = bytes};
    memcpy(state->name, name, strlen(name) + 1);
    *place = recovery->state_count;
    return DL_OK;
}

enum dl_rc wk_recovery_stream(struct wk_recovery *recovery, const struct diloco_state_stream *stream,
                              struct dl_err *err)
{
    if (stream->read == NULL || stream->write == NULL || stream->groups == NULL || recovery->state_count == 0) {
        return dl_err_set(err, DL_EINVAL,
                          "stream state: read, write and groups are needed, after diloco_register_state");
    }
    if (stream->expendable_parts >= recovery->state_count) {
        return dl_err_set(err, DL_EINVAL, "stream state: expendable_parts must be below the %u registered parts",
                          recovery->state_count);
    }
    for (uint32_t i = 0; i < recovery->state_count; i++) {
        recovery->states[i].group = stream->groups[i];
    }
    recovery->stream = *stream;
    recovery->stream.groups = NULL;
    return DL_OK;
}

static const struct diloco_state_stream *stream_of(const struct wk_recovery *recovery)
{
    return recovery->stream.read != NULL ? &recovery->stream : NULL;
}

/* Wakes a trainer that waits at a boundary, so that it sees the request for a snapshot. */
static void on_wanted(void *context)
{
    struct wk_hub *hub = context;
    pthread_mutex_lock(&hub->lock);
    pthread_cond_broadcast(&hub->changed);
    pthread_mutex_unlock(&hub->lock);
}

/* The network thread has a connection to a syncer: its local address is where this learner serves its state. */
static void tell_address(struct wk_hub *hub, int fd)
{
    char address[DL_WIRE_ADDRESS_MAX];
    if (hub->serve != NULL && wk_serve_begin(hub->serve, fd, address)) {
        pthread_mutex_lock(&hub->lock);
        wk_link_set_serve(hub->link, address, wk_serve_fingerprint(hub->serve));
        pthread_mutex_unlock(&hub->lock);
    }
}

enum dl_rc wk_recovery_serve(struct wk_recovery *recovery, struct wk_hub *hub,
                             const struct wk_recovery_options *options, struct dl_err *err)
{
    bool off = options->listen != NULL && strcmp(options->listen, "off") == 0;
    if (off || hub->token == NULL) {
        return DL_OK;
    }
    struct wk_serve_config config = {
        .listen = options->listen,
        .address = options->address,
        .is_secure = hub->tls != NULL,
        .log = hub->log,
        .log_context = hub->log_context,
        .wanted = on_wanted,
        .wanted_context = hub,
    };
    enum dl_rc rc = wk_serve_new(&config, &recovery->serve, err);
    hub->serve = recovery->serve;
    hub->connected = tell_address;
    return rc;
}

enum wk_moments wk_recovery_moments(const struct wk_recovery *recovery)
{
    const char *waits = getenv(DL_ENV_WAIT_FOR_STATE);
    return wk_moments_policy(stream_of(recovery), recovery->states, recovery->state_count,
                             waits != NULL && strcmp(waits, "1") == 0);
}

static enum dl_rc prepare_fetch(struct wk_recovery *recovery, struct wk_hub *hub, struct dl_err *err)
{
    if (recovery->fetch == NULL) {
        recovery->fetch = wk_fetch_new(hub, recovery->states, recovery->state_count, 0);
        if (recovery->fetch == NULL) {
            return dl_err_set(err, DL_ENOMEM, "join: no memory to fetch a peer's state");
        }
        wk_fetch_use_stream(recovery->fetch, stream_of(recovery), wk_recovery_moments(recovery));
    }
    return DL_OK;
}

enum dl_rc wk_recovery_fetch(struct wk_recovery *recovery, struct wk_hub *hub, struct dl_err *err)
{
    enum dl_rc rc = prepare_fetch(recovery, hub, err);
    if (rc == DL_OK) {
        wk_fetch_turn(recovery->fetch);
    }
    return rc;
}

enum dl_rc wk_recovery_fetch_again(struct wk_recovery *recovery, struct wk_hub *hub, const struct dl_wire_peers *peers,
                                   struct dl_err *err)
{
    enum dl_rc rc = prepare_fetch(recovery, hub, err);
    if (rc == DL_OK) {
        wk_fetch_again(recovery->fetch, peers);
    }
    return rc;
}

void wk_recovery_joined(struct wk_recovery *recovery, struct wk_hub *hub)
{
    if (recovery->serve == NULL) {
        return;
    }
    struct wk_link_view view;
    wk_link_view(hub->link, &view);
    struct wk_snapshot_source source = {
        .layout = wk_link_layout(hub->link),
        .store = hub->store,
        .codec = wk_link_broadcast_codec(hub->link),
        .states = recovery->states,
        .state_count = recovery->state_count,
        .stream = stream_of(recovery),
        .learner = view.learner,
    };
    wk_link_identity(hub->link, &source.uid, &source.nonce);
    wk_serve_open(recovery->serve, &source, wk_link_serve_key(hub->link));
}

bool wk_recovery_boundary(struct wk_recovery *recovery, struct wk_hub *hub)
{
    struct wk_link_view view;
    if (wk_serve_wants_window(recovery->serve) && !wk_serve_wants(recovery->serve)) {
        wk_link_view(hub->link, &view);
        pthread_mutex_unlock(&hub->lock);
        wk_serve_fill_window(recovery->serve, view.step);
        pthread_mutex_lock(&hub->lock);
        return true;
    }
    if (!wk_serve_wants(recovery->serve)) {
        return false;
    }
    struct wk_offer offers[DL_SPEC_FRAGMENTS_MAX];
    for (uint32_t p = 0; p < wk_link_layout(hub->link)->fragment_count; p++) {
        wk_link_base(hub->link, p, &offers[p]);
    }
    struct dl_err err;
    uint8_t *tape = NULL;
    size_t tape_bytes = 0;
    wk_link_view(hub->link, &view);
    bool packed = wk_tape_pack(hub->link, &tape, &tape_bytes, &err) == DL_OK;
    pthread_mutex_unlock(&hub->lock);
    if (!packed && hub->log != NULL) {
        hub->log(hub->log_context, 2, err.text);
    }
    wk_serve_fill(recovery->serve, offers, view.step, tape, tape_bytes);
    pthread_mutex_lock(&hub->lock);
    return true;
}

const struct dl_wire_recovered *wk_recovery_report(const struct wk_recovery *recovery)
{
    return recovery->fetch == NULL ? NULL : wk_fetch_report(recovery->fetch);
}
