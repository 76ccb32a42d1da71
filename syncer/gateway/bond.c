/* Spreads the pieces of a stream over a bond's members, and reads them in order (bond.h). */
#include "syncer/gateway/bond.h"

#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/epoll.h>

#include "common/clock.h"
#include "common/le.h"
#include "common/mem.h"
#include "common/net/socket.h"
#include "common/wire/ws.h"

#define FRAME_BYTES 16384 /* One TLS record. */
#define NUMBER_BYTES 4
#define PIECE_BYTES (FRAME_BYTES - DL_WS_HEAD_MAX - NUMBER_BYTES)
#define IN_BYTES 65536
#define EARLY_BYTES (3 << 20)
#define KEEPALIVE_NS (4 * DL_NS_PER_SECOND)

struct member {
    struct dl_stream stream;
    bool may_read, may_write; /* The socket has not blocked since its last event. */
    bool has_ended;
    int64_t written_ns;
    struct dl_ws_parser parser;
    uint8_t number[NUMBER_BYTES]; /* That of the piece that is arriving, */
    size_t number_bytes;
    uint8_t *piece; /* and its bytes that are parsed, and not read yet. */
    size_t piece_bytes;
    bool has_payload; /* Some of them were read. */
    size_t parsed, in_bytes, written, out_bytes;
    uint8_t in[IN_BYTES], out[FRAME_BYTES];
};

struct sy_bond {
    bool is_client;
    int epoll_fd;
    pthread_mutex_t lock; /* For those who add. */
    atomic_uint added;    /* Publishes `members`. */
    uint32_t count;       /* Those that a turn has seen. */
    struct member *members[SY_BOND_MEMBERS_MAX];
    uint32_t next_in, next_out; /* Numbers of pieces. They wrap around. */
    uint32_t writer;
    bool is_ending;   /* A member has ended, so nothing more is written. */
    bool is_read_out; /* The piece that ends the peer's stream has had its turn. */
    int64_t now_ns;
};

struct sy_bond *sy_bond_new(bool is_client)
{
    struct sy_bond *bond = calloc(1, sizeof *bond);
    int fd = bond != NULL ? epoll_create1(EPOLL_CLOEXEC) : -1;
    if (fd < 0) {
        free(bond);
        return NULL;
    }
    bond->is_client = is_client;
    bond->epoll_fd = fd;
    pthread_mutex_init(&bond->lock, NULL);
    return bond;
}

void sy_bond_free(struct sy_bond *bond)
{
    if (bond == NULL) {
        return;
    }
    for (uint32_t i = 0; i < atomic_load(&bond->added); i++) {
        dl_stream_close(&bond->members[i]->stream);
        free(bond->members[i]);
    }
    close(bond->epoll_fd);
    pthread_mutex_destroy(&bond->lock);
    free(bond);
}

/* Linux enlarges a receive buffer as fast as it is read, and early pieces are not read. SO_RCVBUF is limited to
 * net.core.rmem_max, but a high SO_RCVLOWAT enlarges the buffer up to tcp_rmem's limit, and it stays so. */
static void make_room_for_early_pieces(int fd)
{
    dl_socket_wish(fd, SOL_SOCKET, SO_RCVLOWAT, EARLY_BYTES);
    dl_socket_wish(fd, SOL_SOCKET, SO_RCVLOWAT, 1);
}

/* A new socket is writable, and that event wakes the bond's owner. */
bool sy_bond_add(struct sy_bond *bond, struct dl_stream stream, const uint8_t *early, size_t size)
{
    pthread_mutex_lock(&bond->lock);
    uint32_t index = atomic_load(&bond->added);
    struct member *member = index < SY_BOND_MEMBERS_MAX && size <= IN_BYTES ? calloc(1, sizeof *member) : NULL;
    if (member != NULL) {
        if (index > 0) {
            make_room_for_early_pieces(stream.fd);
        }
        member->stream = stream;
        member->parser = (struct dl_ws_parser){.message_max = FRAME_BYTES, .from_client = !bond->is_client};
        member->may_read = member->may_write = true;
        member->in_bytes = size;
        memcpy(member->in, early, size);
        bond->members[index] = member;
        atomic_store(&bond->added, index + 1);
        struct epoll_event interest = {.events = EPOLLIN | EPOLLOUT | EPOLLET, .data.u32 = index};
        if (epoll_ctl(bond->epoll_fd, EPOLL_CTL_ADD, stream.fd, &interest) != 0) {
            (void)shutdown(stream.fd, SHUT_RDWR);
        }
    }
    pthread_mutex_unlock(&bond->lock);
    if (member == NULL) {
        dl_stream_close(&stream);
    }
    return member != NULL;
}

int sy_bond_fd(const struct sy_bond *bond)
{
    return bond->epoll_fd;
}

/* --- writing --- */

static void flush(struct sy_bond *bond, struct member *member)
{
    struct dl_err ignored;
    while (member->written < member->out_bytes && member->may_write) {
        size_t sent = 0;
        enum dl_rc rc = dl_stream_write(&member->stream, member->out + member->written,
                                        member->out_bytes - member->written, &sent, &ignored);
        member->may_write = rc == DL_OK;
        member->written = rc == DL_OK ? member->written + sent : rc == DL_AGAIN ? member->written : member->out_bytes;
        bond->is_ending |= rc != DL_OK && rc != DL_AGAIN;
    }
}

static bool is_flushed(const struct member *member)
{
    return member->written == member->out_bytes;
}

/* `bytes` NULL: an empty message. Frames to the gateway have a mask of zeros, like a learner's chunks. */
static void send_piece(struct sy_bond *bond, struct member *member, const uint8_t *bytes, size_t size)
{
    static const uint8_t zeros[4] = {0};
    size_t payload = bytes != NULL ? NUMBER_BYTES + size : 0;
    size_t used = dl_ws_head(DL_WS_BINARY, payload, bond->is_client ? zeros : NULL, member->out);
    if (bytes != NULL) {
        dl_le_put(member->out + used, bond->next_out++, NUMBER_BYTES);
        memcpy(member->out + used + NUMBER_BYTES, bytes, size);
    }
    member->written = 0;
    member->out_bytes = used + payload;
    member->written_ns = bond->now_ns;
    flush(bond, member);
}

enum dl_rc sy_bond_write(struct sy_bond *bond, const uint8_t *bytes, size_t size, size_t *sent, struct dl_err *err)
{
    *sent = 0;
    for (uint32_t blocked = 0; *sent < size && blocked < bond->count && !bond->is_ending;) {
        struct member *member = bond->members[bond->writer];
        if (is_flushed(member)) {
            size_t piece = DL_MIN(size - *sent, (size_t)PIECE_BYTES);
            send_piece(bond, member, bytes + *sent, piece);
            *sent += piece;
        } else {
            bond->writer = (bond->writer + 1) % bond->count;
            blocked++;
        }
    }
    return *sent > 0 ? DL_OK : bond->is_ending ? dl_err_set(err, DL_ENET, "a connection has ended") : DL_AGAIN;
}

void sy_bond_turn(struct sy_bond *bond, int64_t now_ns)
{
    struct epoll_event events[SY_BOND_MEMBERS_MAX];
    int ready = epoll_wait(bond->epoll_fd, events, SY_BOND_MEMBERS_MAX, 0);
    bond->now_ns = now_ns;
    for (uint32_t added = atomic_load(&bond->added); bond->count < added; bond->count++) {
        bond->members[bond->count]->written_ns = now_ns;
    }
    for (int i = 0; i < ready; i++) {
        struct member *member = bond->members[events[i].data.u32];
        member->may_read = member->may_write = true; /* TLS may need one to do the other. */
    }
    for (uint32_t i = 0; i < bond->count; i++) {
        struct member *member = bond->members[i];
        flush(bond, member);
        if (is_flushed(member) && !bond->is_ending && now_ns - member->written_ns > KEEPALIVE_NS) {
            send_piece(bond, member, NULL, 0);
        }
    }
}

/* --- reading --- */

static bool has_number(const struct member *member)
{
    return member->number_bytes == NUMBER_BYTES;
}

static bool is_early(const struct sy_bond *bond, const struct member *member)
{
    return has_number(member) && dl_le_u32(member->number) != bond->next_in;
}

/* Parses or receives a little more. Returns false if the member has nothing now. */
static bool advance(struct sy_bond *bond, struct member *member)
{
    struct dl_err ignored;
    size_t used = 0;
    enum dl_ws_event event =
        dl_ws_parse(&member->parser, member->in + member->parsed, member->in_bytes - member->parsed, &used,
                    &member->piece, &member->piece_bytes, &ignored);
    member->parsed += used;
    member->piece_bytes = event == DL_WS_EVENT_DATA ? member->piece_bytes : 0;
    member->has_ended =
        event == DL_WS_EVENT_BROKEN || (event == DL_WS_EVENT_CONTROL && member->parser.opcode == DL_WS_CLOSE);
    if (event == DL_WS_EVENT_END) {
        bond->is_read_out |= has_number(member) && !member->has_payload;
        bond->next_in += has_number(member);
        member->number_bytes = 0;
        member->has_payload = false;
    }
    if (event == DL_WS_EVENT_MORE && member->may_read) {
        size_t got = 0;
        enum dl_rc rc = dl_stream_read(&member->stream, NULL, 0, member->in, IN_BYTES, &got, &ignored);
        member->parsed = 0;
        member->in_bytes = rc == DL_OK ? got : 0;
        member->may_read = rc == DL_OK;
        member->has_ended = rc != DL_OK && rc != DL_AGAIN;
    }
    return !member->has_ended && (event != DL_WS_EVENT_MORE || member->may_read);
}

static size_t take(struct member *member, uint8_t *into, size_t size)
{
    size = DL_MIN(size, member->piece_bytes);
    memcpy(into, member->piece, size);
    member->piece += size;
    member->piece_bytes -= size;
    return size;
}

static size_t read_member(struct sy_bond *bond, struct member *member, uint8_t *into, size_t size)
{
    size_t got = 0;
    while (got < size && !member->has_ended && !is_early(bond, member)) {
        if (member->piece_bytes == 0) {
            if (!advance(bond, member)) {
                break;
            }
        } else if (has_number(member)) {
            got += take(member, into + got, size - got);
            member->has_payload = true;
        } else {
            member->number_bytes +=
                take(member, member->number + member->number_bytes, NUMBER_BYTES - member->number_bytes);
        }
    }
    return got;
}

/* A member was cut. The end of the others tells the peer. */
static void end_writing(struct sy_bond *bond)
{
    bond->is_ending = true;
    for (uint32_t i = 0; i < bond->count; i++) {
        (void)shutdown(bond->members[i]->stream.fd, SHUT_WR);
    }
}

enum dl_rc sy_bond_read(struct sy_bond *bond, uint8_t *into, size_t size, size_t *got, struct dl_err *err)
{
    uint32_t awaited, ended, stuck;
    *got = 0;
    do {
        awaited = bond->next_in;
        ended = stuck = 0;
        for (uint32_t i = 0; i < bond->count; i++) {
            *got += read_member(bond, bond->members[i], into + *got, size - *got);
            ended += bond->members[i]->has_ended;
            stuck += bond->members[i]->has_ended || is_early(bond, bond->members[i]);
        }
    } while (bond->next_in != awaited && *got < size);
    if (ended > 0) {
        end_writing(bond);
    }
    return *got > 0 ? DL_OK
           : bond->is_read_out || (ended > 0 && stuck == bond->count)
               ? dl_err_set(err, DL_ENET, "the peer closed the connection")
               : DL_AGAIN;
}

/* --- the end --- */

static bool await(struct sy_bond *bond, int cancel_fd, int64_t deadline_ns)
{
    struct pollfd fds[] = {{.fd = bond->epoll_fd, .events = POLLIN}, {.fd = cancel_fd, .events = POLLIN}};
    int64_t left_ms = (deadline_ns - dl_now_ns()) / DL_NS_PER_MS;
    bool is_ready = left_ms > 0 && poll(fds, DL_COUNT_OF(fds), (int)left_ms) > 0 && fds[1].revents == 0;
    sy_bond_turn(bond, bond->now_ns);
    return is_ready;
}

/* Throws away what comes, until the peer's stream has ended. */
static void drain(struct sy_bond *bond, int cancel_fd, int64_t deadline_ns)
{
    uint8_t unread[FRAME_BYTES];
    struct dl_err ignored;
    size_t got;
    enum dl_rc rc;
    do {
        rc = sy_bond_read(bond, unread, sizeof unread, &got, &ignored);
    } while (rc == DL_OK ? dl_now_ns() < deadline_ns : rc == DL_AGAIN && await(bond, cancel_fd, deadline_ns));
}

void sy_bond_finish(struct sy_bond *bond, int cancel_fd, int64_t deadline_ns)
{
    for (uint32_t i = 0, count = bond->count; count > 0 && i <= count && !bond->is_ending; i++) {
        struct member *member = bond->members[i % count];
        if (i == count && is_flushed(member)) {
            send_piece(bond, member, member->in, 0);
        }
        while (!is_flushed(member) && await(bond, cancel_fd, deadline_ns)) {
        }
    }
    drain(bond, cancel_fd, deadline_ns);
}
