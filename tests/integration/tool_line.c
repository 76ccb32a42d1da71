/* line FD FD DELAY-MS LOSS: carries packets between two TUN devices after DELAY-MS each way, and drops the share LOSS
 * of them. It does not limit the bandwidth. For lib/wan.py, whose own loop is too slow for gigabits. */
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/hash/rng.h"

#define SLOTS (1u << 15)
#define MTU 9000
#define TICK_US 500

static struct packet {
    int64_t due_ns;
    int to;
    ssize_t size;
    char bytes[MTU];
} ring[SLOTS];

int main(int argc, char **argv)
{
    if (argc != 5 || prctl(PR_SET_PDEATHSIG, SIGKILL) != 0) {
        return 2;
    }
    struct pollfd ends[2];
    for (int i = 0; i < 2; i++) {
        ends[i] = (struct pollfd){.fd = (int)strtol(argv[1 + i], NULL, 10), .events = POLLIN};
        if (fcntl(ends[i].fd, F_SETFL, O_NONBLOCK) != 0) {
            return 2;
        }
    }
    int64_t delay_ns = (int64_t)(strtod(argv[3], NULL) * 1e6);
    float loss = strtof(argv[4], NULL);
    struct dl_rng rng;
    dl_rng_init(&rng, 1, 0);
    for (unsigned head = 0, tail = 0;; usleep(TICK_US)) {
        if (head == tail) {
            head = tail = 0; /* So that an idle line touches little memory. */
            (void)poll(ends, 2, -1);
        }
        for (int i = 0; i < 2; i++) {
            struct packet *next;
            while (head - tail < SLOTS &&
                   (next = &ring[head % SLOTS], next->size = read(ends[i].fd, next->bytes, MTU)) > 0) {
                next->due_ns = dl_now_ns() + delay_ns;
                next->to = ends[1 - i].fd;
                head += dl_rng_uniform(&rng) >= loss;
            }
        }
        for (int64_t now_ns = dl_now_ns(); tail != head && ring[tail % SLOTS].due_ns <= now_ns; tail++) {
            (void)!write(ring[tail % SLOTS].to, ring[tail % SLOTS].bytes, (size_t)ring[tail % SLOTS].size);
        }
    }
}
