/* Chooses between the site's relay and a direct connection, and probes a relay that was away (detour.h). */
#include "worker/link/net/detour.h"

#include <poll.h>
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
/* A relay may listen and yet not work. Each return costs a reconnect, so their distance doubles, up to 43 minutes. */
#define DOUBLINGS_MAX 9u
#define STEP_NS (200 * DL_NS_PER_MS)
#define WAITS_MAX 10 /* Steps that one address gets. */

void wk_detour_init(struct wk_detour *detour)
{
    *detour = (struct wk_detour){.avoid_ns = INT64_MIN, .probe_ns = INT64_MAX, .stream.fd = -1};
}

void wk_detour_on_open(struct wk_detour *detour, int64_t now_ns)
{
    detour->opened_ns = now_ns;
    detour->probe_ns = detour->is_taken ? INT64_MAX : now_ns + (PROBE_NS << DL_MIN(detour->returns, DOUBLINGS_MAX));
}

void wk_detour_on_close(struct wk_detour *detour)
{
    wk_resolve_free(dl_take(detour->resolve));
    if (detour->addresses != NULL) {
        freeaddrinfo(dl_take(detour->addresses));
    }
    detour->next_address = NULL;
    wk_stream_close(&detour->stream);
    detour->probe_ns = INT64_MAX;
}

void wk_detour_on_failure(struct wk_detour *detour, int64_t now_ns, bool was_open, bool has_hung)
{
    if (was_open && now_ns - detour->opened_ns >= EARLY_NS) {
        detour->breaks = detour->returns = 0;
    } else if (has_hung || (was_open && ++detour->breaks == BREAKS_MAX)) {
        detour->breaks = 0;
        detour->avoid_ns = now_ns + AVOID_NS;
    }
}

void wk_detour_on_return(struct wk_detour *detour)
{
    detour->returns++;
    detour->avoid_ns = INT64_MIN;
}

/* DL_OK: the port is open. DL_AGAIN: there is no answer yet. */
static enum dl_rc step_probe(struct wk_detour *detour, const struct dl_endpoint *relay, struct dl_err *err)
{
    int fd = -1;
    enum dl_rc rc = DL_OK;
    if (detour->addresses == NULL) {
        rc = detour->resolve == NULL ? wk_resolve_start(relay->host, relay->port, &detour->resolve, &fd, err) : rc;
        rc = rc == DL_OK ? wk_resolve_take(detour->resolve, &detour->addresses, err) : rc;
        detour->next_address = detour->addresses;
    } else if (poll(&(struct pollfd){.fd = detour->stream.fd, .events = POLLOUT}, 1, 0) > 0) {
        if (wk_stream_connected(&detour->stream, relay->host, relay->port, err) == DL_OK) {
            return DL_OK;
        }
    } else if (++detour->waits < WAITS_MAX) {
        return DL_AGAIN;
    }
    wk_stream_close(&detour->stream);
    detour->waits = 0;
    rc = rc == DL_OK ? wk_stream_connect(&detour->stream, &detour->next_address, relay->host, relay->port, err) : rc;
    return rc == DL_OK ? DL_AGAIN : rc;
}

bool wk_detour_probe(struct wk_detour *detour, const struct dl_endpoint *relay, int64_t now_ns)
{
    struct dl_err ignored = {0};
    enum dl_rc rc = step_probe(detour, relay, &ignored);
    if (rc != DL_OK && rc != DL_AGAIN) {
        wk_detour_on_close(detour);
    }
    detour->probe_ns = now_ns + (rc == DL_OK || rc == DL_AGAIN ? STEP_NS : PROBE_NS);
    return rc == DL_OK;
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
