/* Chooses between the site's relay and a direct connection, and probes a relay that was away (detour.h). */
#include "worker/link/net/detour.h"

#include <poll.h>
#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/http.h"
#include "common/net/socket.h"
#include "common/wire/relay.h"

#define AVOID_NS (60 * DL_NS_PER_SECOND)
#define EARLY_NS (20 * DL_NS_PER_SECOND)
#define BREAKS_MAX 3
#define PROBE_NS (5 * DL_NS_PER_SECOND)
/* A relay may answer and yet not work. Each return costs a reconnect, so their distance doubles, up to 43 minutes. */
#define DOUBLINGS_MAX 9u
#define STEP_NS (200 * DL_NS_PER_MS)
#define SILENCE_NS (10 * DL_NS_PER_SECOND) /* Also the time that a probe gets. */

void wk_detour_init(struct wk_detour *detour)
{
    *detour = (struct wk_detour){.avoid_ns = INT64_MIN, .probe_ns = INT64_MAX, .probe.stream.fd = -1};
}

void wk_detour_on_open(struct wk_detour *detour, int64_t now_ns)
{
    int64_t due_ns = now_ns + (PROBE_NS << DL_MIN(detour->returns, DOUBLINGS_MAX));
    detour->opened_ns = detour->heard_ns = now_ns;
    detour->is_dismissed = false;
    detour->probe_ns = detour->is_taken ? INT64_MAX : DL_MAX(due_ns, detour->avoid_ns);
}

void wk_detour_on_message(struct wk_detour *detour, int64_t now_ns, enum dl_wire_type type)
{
    detour->heard_ns = now_ns;
    detour->is_dismissed |= type == DL_WIRE_REFUSE || type == DL_WIRE_STOP;
}

static void end_probe(struct wk_probe *probe)
{
    dl_dial_release(&probe->dial);
    dl_stream_close(&probe->stream);
    probe->size = 0;
    probe->state = WK_PROBE_NONE;
}

void wk_detour_on_close(struct wk_detour *detour)
{
    end_probe(&detour->probe);
    detour->probe_ns = INT64_MAX;
}

void wk_detour_on_hang(struct wk_detour *detour, int64_t now_ns)
{
    detour->breaks = 0;
    detour->avoid_ns = now_ns + AVOID_NS;
}

/* A connection has worked until its last message, however long the learner waited after that. */
void wk_detour_on_break(struct wk_detour *detour, int64_t now_ns)
{
    if (detour->heard_ns - detour->opened_ns >= EARLY_NS) {
        detour->breaks = detour->returns = 0;
    } else if (!detour->is_dismissed && (now_ns - detour->heard_ns >= SILENCE_NS || ++detour->breaks == BREAKS_MAX)) {
        wk_detour_on_hang(detour, now_ns);
    }
}

/* --- the probe: a connection that is closed after its upgrade, which the relay answers only with the syncer's --- */

static enum dl_rc ask_to_upgrade(struct wk_probe *probe, const struct wk_relay_target *relay, struct dl_err *err)
{
    uint8_t nonce[16] = {0};
    char path[sizeof relay->endpoint->path];
    size_t sent = 0;
    memcpy(nonce, &probe->end_ns, sizeof probe->end_ns);
    dl_ws_key(nonce, probe->key);
    snprintf(path, sizeof path, "/shards/%u", relay->shard);
    probe->state = WK_PROBE_UPGRADING;
    enum dl_rc rc = dl_ws_request(relay->endpoint->host, relay->endpoint->port, path, relay->token, probe->key,
                                  probe->answer, sizeof probe->answer, err);
    /* An empty socket takes all of it. */
    return rc == DL_OK ? dl_stream_write(&probe->stream, (uint8_t *)probe->answer, strlen(probe->answer), &sent, err)
                       : rc;
}

static enum dl_rc read_answer(struct wk_probe *probe, struct dl_err *err)
{
    size_t got = 0, used = 0;
    enum dl_rc rc = dl_stream_read(&probe->stream, NULL, 0, (uint8_t *)probe->answer + probe->size,
                                   sizeof probe->answer - probe->size, &got, err);
    if (rc != DL_OK) {
        return rc;
    }
    probe->size += got;
    rc = dl_ws_response(probe->answer, probe->size, probe->size == sizeof probe->answer, probe->key, &used, err);
    if (rc == DL_OK) {
        end_probe(probe);
        probe->state = WK_PROBE_PASSED;
    }
    return rc;
}

/* DL_OK: the probe has got further. DL_AGAIN: it has to wait. */
static enum dl_rc step_probe(struct wk_probe *probe, const struct wk_relay_target *relay, struct dl_err *err)
{
    const struct dl_endpoint *to = relay->endpoint;
    enum dl_rc rc = DL_AGAIN;
    switch (probe->state) {
    case WK_PROBE_NONE:
        probe->state = WK_PROBE_DIALING;
        probe->dial = (struct dl_dial){&probe->stream, to->host, to->port, .tls = to->tls ? relay->tls : NULL,
                                       .server = relay->key};
        return DL_OK;
    case WK_PROBE_DIALING:
        rc = dl_dial_step(&probe->dial, err);
        return rc == DL_OK ? ask_to_upgrade(probe, relay, err) : rc;
    case WK_PROBE_UPGRADING: return read_answer(probe, err);
    case WK_PROBE_PASSED: break;
    }
    return rc;
}

bool wk_detour_probe(struct wk_detour *detour, const struct wk_relay_target *relay, int64_t now_ns, bool may_reconnect)
{
    struct wk_probe *probe = &detour->probe;
    struct dl_err ignored = {0};
    detour->probe_ns = now_ns + STEP_NS;
    if (probe->state == WK_PROBE_NONE && !may_reconnect) {
        return false;
    }
    probe->end_ns = probe->state == WK_PROBE_NONE ? now_ns + SILENCE_NS : probe->end_ns;
    enum dl_rc rc = now_ns < probe->end_ns ? DL_OK : DL_ETIMEOUT;
    while (rc == DL_OK) {
        rc = step_probe(probe, relay, &ignored);
    }
    if (rc != DL_AGAIN) {
        end_probe(probe);
        detour->probe_ns = now_ns + PROBE_NS;
    }
    bool returns = probe->state == WK_PROBE_PASSED && may_reconnect;
    detour->returns += returns;
    return returns;
}

int wk_detour_source(int fd, const char *answer, size_t size)
{
    struct sockaddr_storage own = {0};
    socklen_t own_size = sizeof own;
    struct dl_http_head head;
    struct addrinfo *source = NULL, hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_DGRAM};
    char host[NI_MAXHOST];
    if (getsockname(fd, (struct sockaddr *)&own, &own_size) != 0 || !dl_socket_is_loopback((struct sockaddr *)&own) ||
        dl_http_parse(DL_HTTP_RESPONSE, answer, size, &head) != DL_OK ||
        !dl_http_header(&head, DL_RELAY_SOURCE_HEADER, host, sizeof host) ||
        getaddrinfo(host, NULL, &hints, &source) != 0) {
        return -1;
    }
    int bound = socket(source->ai_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (bound >= 0 && bind(bound, source->ai_addr, source->ai_addrlen) != 0) {
        close(bound);
        bound = -1;
    }
    freeaddrinfo(source);
    return bound;
}
