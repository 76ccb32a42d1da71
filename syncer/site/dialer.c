/* Measures a WebSocket's bytes per round trip, and dials the other members of its bond (dialer.h). */
#include "syncer/site/dialer.h"

#include <linux/tcp.h>
#include <netinet/in.h>
#include <stdatomic.h>
#include <sys/eventfd.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/thread.h"

/* Linux's buffers allow some megabytes. But a loss of one packet in 10,000 holds CUBIC to little more than this. */
#define ROUND_TRIP_BYTES (128 * 1024)
#define MEASURED_ROUND_TRIPS 2
/* A session's backlog covers only one window, so a bond that is cut loses its transfers. That is rare once a
 * connection has lasted so long. */
#define UNCUT_NS (300 * DL_NS_PER_SECOND)
#define DIAL_NS (20 * DL_NS_PER_SECOND)
#define DIALS_MAX 64 /* Limits concurrent dials, since a gateway drops unanswered connections beyond its limit. */

static atomic_uint dials;

/* A member that cannot be added is done without. */
static void *dial(void *argument)
{
    const struct sy_bond_dialer *dialer = argument;
    struct dl_err ignored;
    DL_AUTO_FREE struct sy_websocket *member = malloc(sizeof *member);
    if (member != NULL) {
        sy_websocket_init(member, SY_TOWARD_SYNCER, dialer->cancel_fd);
        member->deadline_ns = dl_now_ns() + DIAL_NS;
        (void)!sy_websocket_join(member, dialer->route, dialer->ws, &ignored);
        sy_websocket_close(member);
    }
    atomic_fetch_sub(&dials, 1);
    return NULL;
}

bool sy_bond_dialer_measure(struct sy_bond_dialer *dialer, struct sy_link_reading reading)
{
    double round_trips = (double)(reading.now_ns - dialer->since_ns) / (double)reading.round_trip_ns;
    uint64_t bytes = reading.delivered - dialer->since_bytes;
    dialer->since_ns = reading.now_ns;
    dialer->since_bytes = reading.delivered;
    return (double)bytes >= ROUND_TRIP_BYTES * round_trips &&
           (!reading.is_resumable || reading.now_ns - reading.dialed_ns > UNCUT_NS);
}

void sy_bond_dialer_turn(struct sy_bond_dialer *dialer, const struct sy_websocket *ws, const struct sy_route *route,
                         struct sy_link_reading reading)
{
    struct tcp_info info = {0};
    if (ws->bond == NULL || dialer->has_begun ||
        reading.now_ns - dialer->since_ns < MEASURED_ROUND_TRIPS * ws->round_trip_ns ||
        getsockopt(ws->stream.fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info}) != 0) {
        return;
    }
    reading.round_trip_ns = ws->round_trip_ns;
    reading.delivered = info.tcpi_bytes_acked + info.tcpi_bytes_received;
    if (!sy_bond_dialer_measure(dialer, reading)) {
        return;
    }
    const uint32_t wanted = DL_COUNT_OF(dialer->threads);
    if (atomic_fetch_add(&dials, wanted) + wanted > DIALS_MAX) {
        atomic_fetch_sub(&dials, wanted);
        return;
    }
    dialer->has_begun = true;
    dialer->ws = ws;
    dialer->route = route;
    dialer->cancel_fd = eventfd(0, EFD_CLOEXEC);
    while (dialer->cancel_fd >= 0 && dialer->thread_count < wanted &&
           dl_thread_start(&dialer->threads[dialer->thread_count], NULL, dial, dialer) == 0) {
        dialer->thread_count++;
    }
    atomic_fetch_sub(&dials, wanted - dialer->thread_count);
}

void sy_bond_dialer_stop(struct sy_bond_dialer *dialer)
{
    if (dialer->has_begun && dialer->cancel_fd >= 0) {
        (void)eventfd_write(dialer->cancel_fd, 1);
        for (uint32_t i = 0; i < dialer->thread_count; i++) {
            pthread_join(dialer->threads[i], NULL);
        }
        close(dialer->cancel_fd);
    }
    *dialer = (struct sy_bond_dialer){0};
}
