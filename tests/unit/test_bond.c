/* Tests a bond (syncer/gateway/bond.h) over socket pairs, whose small buffers make its members block in turn. */
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <sys/socket.h>

#include "common/clock.h"
#include "common/hash/rng.h"
#include "common/mem.h"
#include "syncer/gateway/bond.h"
#include "syncer/site/dialer.h"
#include "tests/unit/unit.h"

#define BYTES (2u << 20)

static struct dl_err err;
static uint8_t stream[BYTES];

struct end {
    struct sy_bond *bond;
    int fds[SY_BOND_MEMBERS_MAX];
    size_t written, read;
};
static struct end ends[2];
static uint32_t members;

static void add_member(void)
{
    int fds[2];
    CU_ASSERT_EQUAL_FATAL(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds), 0);
    for (int side = 0; side < 2; side++) {
        int size = members % 2 == 0 ? 16384 : 20000;
        CU_ASSERT_EQUAL(setsockopt(fds[side], SOL_SOCKET, SO_SNDBUF, &size, sizeof size), 0);
        ends[side].fds[members] = fds[side];
        CU_ASSERT_FATAL(sy_bond_add(ends[side].bond, (struct dl_stream){.fd = fds[side]}, stream, 0));
    }
    members++;
}

static void begin(uint32_t count)
{
    for (int side = 0; side < 2; side++) {
        ends[side] = (struct end){.bond = sy_bond_new(side == 0)};
        CU_ASSERT_PTR_NOT_NULL_FATAL(ends[side].bond);
    }
    for (members = 0; members < count;) {
        add_member();
    }
    for (size_t i = 0; i < BYTES; i++) {
        stream[i] = (uint8_t)(i * i >> 7);
    }
}

static void end(void)
{
    sy_bond_free(ends[0].bond);
    sy_bond_free(ends[1].bond);
}

static void write_some(struct end *at, size_t size)
{
    size_t sent = 0;
    sy_bond_turn(at->bond, 0);
    if (at->written < BYTES &&
        sy_bond_write(at->bond, stream + at->written, DL_MIN(size, BYTES - at->written), &sent, &err) == DL_OK) {
        at->written += sent;
    }
}

static enum dl_rc read_some(struct end *at, size_t size)
{
    static uint8_t bytes[BYTES];
    size_t got = 0;
    sy_bond_turn(at->bond, 0);
    enum dl_rc rc = sy_bond_read(at->bond, bytes, size, &got, &err);
    CU_ASSERT_FATAL(got <= BYTES - at->read && memcmp(bytes, stream + at->read, got) == 0);
    at->read += got;
    return rc;
}

static void test_bytes_arrive_in_order_while_members_join(void)
{
    for (uint64_t seed = 0; seed < 6; seed++) {
        struct dl_rng rng;
        dl_rng_init(&rng, seed, 0);
        begin(1);
        for (uint32_t i = 0; i < 1000000 && (ends[0].read < BYTES || ends[1].read < BYTES); i++) {
            struct end *at = &ends[dl_rng_below(&rng, 2)];
            size_t size = 1 + (size_t)dl_rng_below(&rng, dl_rng_below(&rng, 4) == 0 ? 5 : 100000);
            if (dl_rng_below(&rng, 2) == 0) {
                write_some(at, size);
            } else {
                CU_ASSERT_NOT_EQUAL_FATAL(read_some(at, size), DL_ENET);
            }
            if (i % 16 == 0 && members < SY_BOND_MEMBERS_MAX) {
                add_member();
            }
        }
        CU_ASSERT(ends[0].read == BYTES && ends[1].read == BYTES);
        end();
    }
}

static void test_the_windows_add_up(void)
{
    size_t in_flight[2];
    for (uint32_t i = 0; i < 2; i++) {
        begin(i == 0 ? 1 : SY_BOND_MEMBERS_MAX);
        write_some(&ends[0], BYTES);
        in_flight[i] = ends[0].written;
        end();
    }
    CU_ASSERT(in_flight[0] > 0 && in_flight[1] >= SY_BOND_MEMBERS_MAX * in_flight[0]);
}

static void *finish(void *bond)
{
    sy_bond_finish(bond, -1, dl_now_ns() + SY_BOND_FINISH_NS);
    return NULL;
}

/* The reader waits only on the bond's descriptor. A proxy would drop the unread bytes if a member ended before. */
static void test_no_member_ends_before_all_is_read(void)
{
    pthread_t thread;
    begin(4);
    write_some(&ends[1], BYTES);
    CU_ASSERT_EQUAL_FATAL(pthread_create(&thread, NULL, finish, ends[1].bond), 0);
    for (enum dl_rc rc; (rc = read_some(&ends[0], 999)) != DL_ENET;) {
        CU_ASSERT_FATAL(rc == DL_OK || poll(&(struct pollfd){sy_bond_fd(ends[0].bond), POLLIN, 0}, 1, 30000) == 1);
    }
    CU_ASSERT_EQUAL(ends[0].read, ends[1].written);
    for (uint32_t i = 0; i < members; i++) {
        CU_ASSERT_EQUAL(poll(&(struct pollfd){ends[0].fds[i], POLLRDHUP, 0}, 1, 0), 0);
    }
    finish(ends[0].bond);
    pthread_join(thread, NULL);
    end();
}

static void test_one_cut_ends_the_bond_on_both_sides(void)
{
    for (uint32_t cut = 0; cut < 4; cut++) {
        begin(4);
        write_some(&ends[0], BYTES);
        CU_ASSERT_EQUAL(shutdown(ends[0].fds[cut], SHUT_RDWR), 0);
        uint32_t ended = 0;
        for (uint32_t i = 0; i < 1000 && ended != 3; i++) {
            write_some(&ends[i % 2], 100);
            ended |= (uint32_t)(read_some(&ends[i % 2], BYTES) == DL_ENET) << i % 2;
        }
        CU_ASSERT_EQUAL(ended, 3);
        end();
    }
}

/* A load balancer closes a connection that is idle for a minute. */
static void test_idle_members_are_kept_alive(void)
{
    uint8_t byte;
    begin(3);
    sy_bond_turn(ends[0].bond, DL_NS_PER_SECOND);
    CU_ASSERT_EQUAL(recv(ends[1].fds[2], &byte, 1, MSG_PEEK), -1);
    sy_bond_turn(ends[0].bond, 6 * DL_NS_PER_SECOND);
    for (uint32_t i = 0; i < 3; i++) {
        CU_ASSERT_EQUAL(recv(ends[1].fds[i], &byte, 1, MSG_PEEK), 1);
    }
    CU_ASSERT_EQUAL(read_some(&ends[1], 10), DL_AGAIN);
    write_some(&ends[0], 10);
    CU_ASSERT(read_some(&ends[1], 100) == DL_OK && ends[1].read == 10);
    end();
}

static int option_of(int fd, int name)
{
    int value = 0;
    CU_ASSERT_EQUAL(getsockopt(fd, SOL_SOCKET, name, &value, &(socklen_t){sizeof value}), 0);
    return value;
}

static void test_an_added_member_has_room_for_early_pieces(void)
{
    struct sy_bond *bond = sy_bond_new(true);
    int fds[2];
    for (int i = 0; i < 2; i++) {
        fds[i] = socket(AF_INET, SOCK_STREAM, IPPROTO_TCP);
        CU_ASSERT_FATAL(bond != NULL && sy_bond_add(bond, (struct dl_stream){.fd = fds[i]}, stream, 0));
    }
    CU_ASSERT(option_of(fds[1], SO_RCVBUF) > 4 * option_of(fds[0], SO_RCVBUF));
    CU_ASSERT_EQUAL(option_of(fds[1], SO_RCVLOWAT), 1);
    sy_bond_free(bond);
}

/* Returns the second of a link's first hour in which it is widened, or 0. It is dialed on day 30, 100 ms away. */
static int widened_at(uint64_t bytes_per_second, bool is_resumable)
{
    const int64_t dialed_ns = DL_NS_PER_SECOND * 30 * 86400;
    struct sy_bond_dialer dialer = {0};
    for (int second = 0; second < 3600; second++) {
        struct sy_link_reading reading = {.now_ns = dialed_ns + second * DL_NS_PER_SECOND,
                                          .dialed_ns = dialed_ns,
                                          .round_trip_ns = 100 * DL_NS_PER_MS,
                                          .delivered = (uint64_t)second * bytes_per_second,
                                          .is_resumable = is_resumable};
        if (sy_bond_dialer_measure(&dialer, reading)) {
            return second;
        }
    }
    return 0;
}

static void test_only_a_fast_link_is_widened_and_after_a_cut_only_later(void)
{
    CU_ASSERT_EQUAL(widened_at(2000000, false), 1);
    CU_ASSERT_EQUAL(widened_at(2000000, true), 301);
    CU_ASSERT_EQUAL(widened_at(1000000, false), 0);
    CU_ASSERT_EQUAL(widened_at(1000000, true), 0);
}

UNIT_MAIN("bond", {"bytes arrive in order while members join", test_bytes_arrive_in_order_while_members_join},
          {"the windows add up", test_the_windows_add_up},
          {"no member ends before all is read", test_no_member_ends_before_all_is_read},
          {"one cut ends the bond on both sides", test_one_cut_ends_the_bond_on_both_sides},
          {"idle members are kept alive", test_idle_members_are_kept_alive},
          {"an added member has room for early pieces", test_an_added_member_has_room_for_early_pieces},
          {"only a fast link is widened, and after a cut only later",
           test_only_a_fast_link_is_widened_and_after_a_cut_only_later})
