/* Measures a leg's bytes per round trip, and dials the other members of its bond (widen.h). */
#include "syncer/site/widen.h"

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
    const struct sy_widener *widener = argument;
    struct dl_err ignored;
    DL_AUTO_FREE struct sy_leg *member = malloc(sizeof *member);
    if (member != NULL) {
        sy_leg_init(member, SY_TOWARD_SYNCER, widener->cancel_fd);
        member->deadline_ns = dl_now_ns() + DIAL_NS;
        (void)!sy_leg_join(member, widener->route, widener->leg, &ignored);
        sy_leg_close(member);
    }
    atomic_fetch_sub(&dials, 1);
    return NULL;
}

bool sy_widener_measure(struct sy_widener *widener, struct sy_link_reading reading)
{
    double round_trips = (double)(reading.now_ns - widener->since_ns) / (double)reading.round_trip_ns;
    uint64_t bytes = reading.delivered - widener->since_bytes;
    widener->since_ns = reading.now_ns;
    widener->since_bytes = reading.delivered;
    return (double)bytes >= ROUND_TRIP_BYTES * round_trips &&
           (!reading.is_resumable || reading.now_ns - reading.dialed_ns > UNCUT_NS);
}

void sy_widener_turn(struct sy_widener *widener, const struct sy_leg *leg, const struct sy_route *route,
                     struct sy_link_reading reading)
{
    struct tcp_info info = {0};
    if (leg->bond == NULL || widener->has_begun ||
        reading.now_ns - widener->since_ns < MEASURED_ROUND_TRIPS * leg->round_trip_ns ||
        getsockopt(leg->stream.fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info}) != 0) {
        return;
    }
    reading.round_trip_ns = leg->round_trip_ns;
    reading.delivered = info.tcpi_bytes_acked + info.tcpi_bytes_received;
    if (!sy_widener_measure(widener, reading)) {
        return;
    }
    const uint32_t wanted = DL_COUNT_OF(widener->threads);
    if (atomic_fetch_add(&dials, wanted) + wanted > DIALS_MAX) {
        atomic_fetch_sub(&dials, wanted);
        return;
    }
    widener->has_begun = true;
    widener->leg = leg;
    widener->route = route;
    widener->cancel_fd = eventfd(0, EFD_CLOEXEC);
    while (widener->cancel_fd >= 0 && widener->thread_count < wanted &&
           dl_thread_start(&widener->threads[widener->thread_count], NULL, dial, widener) == 0) {
        widener->thread_count++;
    }
    atomic_fetch_sub(&dials, wanted - widener->thread_count);
}

void sy_widener_stop(struct sy_widener *widener)
{
    if (widener->has_begun && widener->cancel_fd >= 0) {
        (void)eventfd_write(widener->cancel_fd, 1);
        for (uint32_t i = 0; i < widener->thread_count; i++) {
            pthread_join(widener->threads[i], NULL);
        }
        close(widener->cancel_fd);
    }
    *widener = (struct sy_widener){0};
}
