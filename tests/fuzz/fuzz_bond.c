/* The pieces of a bond, from a peer that may send anything on any member. The input is a list of writes: a member, a
 * kind, a length, and so many bytes, which go out either as they are or as the payload of a frame. */
#include <sys/socket.h>

#include "common/wire/ws.h"
#include "syncer/gateway/bond.h"
#include "tests/fuzz/fuzz.h"

#define MEMBERS 3

static enum dl_rc read_all(struct sy_bond *bond, size_t room, size_t *total)
{
    DL_AUTO_FREE uint8_t *into = malloc(room);
    struct dl_err err;
    size_t got = 0;
    enum dl_rc rc;
    sy_bond_turn(bond, 0);
    while ((rc = sy_bond_read(bond, into, room, &got, &err)) == DL_OK) {
        FUZZ_CHECK(got > 0 && got <= room);
        *total += got;
    }
    FUZZ_CHECK(rc == DL_AGAIN || rc == DL_ENET);
    return rc;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const uint8_t mask[4];
    struct fuzz_bytes in = {data, size};
    bool is_client = fuzz_below(&in, 2) == 0;
    struct sy_bond *bond = sy_bond_new(is_client);
    int fds[MEMBERS][2];
    size_t total = 0, written = 0, room = 1 + fuzz_below(&in, 256);
    for (int i = 0; i < MEMBERS; i++) {
        FUZZ_CHECK(bond != NULL && socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds[i]) == 0);
        FUZZ_CHECK(sy_bond_add(bond, (struct dl_stream){.fd = fds[i][0]}, mask, 0));
    }
    while (in.left > 0) {
        uint8_t frame[DL_WS_HEAD_MAX + 256];
        int fd = fds[fuzz_below(&in, MEMBERS)][1];
        bool is_framed = fuzz_below(&in, 2) == 0;
        size_t length = fuzz_below(&in, 256);
        size_t used = is_framed ? dl_ws_head(DL_WS_BINARY, length, is_client ? NULL : mask, frame) : 0;
        for (; length > 0 && in.left > 0; length--) {
            frame[used++] = (uint8_t)fuzz_number(&in, 1);
        }
        (void)send(fd, frame, used, MSG_NOSIGNAL);
        written += used;
        (void)read_all(bond, room, &total);
    }
    for (int i = 0; i < MEMBERS; i++) {
        close(fds[i][1]);
    }
    /* While all members are early, a new one may yet bring the missing piece. The next heartbeat shows the end then. */
    if (read_all(bond, room, &total) != DL_ENET) {
        struct dl_err err;
        size_t sent = 0;
        (void)!sy_bond_write(bond, mask, sizeof mask, &sent, &err);
        FUZZ_CHECK(sy_bond_write(bond, mask, sizeof mask, &sent, &err) == DL_ENET);
    }
    FUZZ_CHECK(total <= written);
    sy_bond_free(bond);
    return 0;
}
