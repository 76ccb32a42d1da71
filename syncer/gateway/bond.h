/* sy_bond: one byte stream over several connections, for links on which one TCP window is the limit.
 *
 * Each member is a WebSocket, so that proxies pass it. Its messages are pieces of the stream: a number (u32), which
 * counts over all members, and the bytes. An empty message only keeps the member alive, and a number without bytes ends
 * the stream. A piece goes to a member that can take it now, and is read when its turn has come. Until then it waits in
 * the socket, so the bond needs no buffer for reordering. When one member is cut, all are.
 *
 * A site's relay asks for a bond with SY_BOND_HEADER in an upgrade, and the gateway repeats that header in its answer.
 * Upgrades with SY_BOND_JOIN_HEADER and the same random value then add members.
 *
 * Owned by one thread, except for sy_bond_add. Only sy_bond_finish blocks. */
#ifndef SY_GATEWAY_BOND_H
#define SY_GATEWAY_BOND_H

#include "common/clock.h"
#include "common/transport/stream.h"

#define SY_BOND_HEADER "Diloco-Bond"
#define SY_BOND_JOIN_HEADER "Diloco-Bond-Join"
#define SY_BOND_ID_BYTES 25 /* 16 random bytes in base64, with the terminating zero. */
#define SY_BOND_MEMBERS_MAX 8
#define SY_BOND_FINISH_NS (30 * DL_NS_PER_SECOND) /* For the last pieces on a slow link. */

struct sy_bond; /* Opaque. */

struct sy_bond *sy_bond_new(bool is_client); /* NULL: no memory or file descriptor. */
void sy_bond_free(struct sy_bond *bond);     /* Closes its members. NULL is fine. */

/* Takes over a stream whose upgrade is complete, and of which `size` bytes were read beyond that. False: the bond is
 * full, or there is no memory, and the stream is closed. Any thread. */
bool sy_bond_add(struct sy_bond *bond, struct dl_stream stream, const uint8_t *early, size_t size);

/* Becomes readable when a call that said DL_AGAIN may proceed. Call sy_bond_turn then, and every few seconds. */
int sy_bond_fd(const struct sy_bond *bond);
void sy_bond_turn(struct sy_bond *bond, int64_t now_ns);

/* As dl_stream_read and dl_stream_write. What is written may wait in the bond until a later turn. */
DL_MUST_CHECK enum dl_rc sy_bond_read(struct sy_bond *bond, uint8_t *into, size_t size, size_t *got,
                                      struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_bond_write(struct sy_bond *bond, const uint8_t *bytes, size_t size, size_t *sent,
                                       struct dl_err *err);
/* Sends what waits, ends the stream, and waits for the peer's end: until the deadline, or `cancel_fd` is readable.
 * Proxies drop what they hold once either side closes, so no member is closed before the peer has read all. */
void sy_bond_finish(struct sy_bond *bond, int cancel_fd, int64_t deadline_ns);

#endif
