/* sy_intake: threads that help the network thread to receive the data of pushes.
 *
 * A single thread moves and hashes no more data than one core can, and with many learners that is less than the
 * network brings. What messages mean must stay with the network thread. But most of a push is the data of chunks,
 * and their place is known before they arrive (see placed.h). So the network thread lends a connection's receiving
 * end to another thread:
 *
 *   network thread:  reads a chunk's header --lend--> ..................... --take--> reads the next header
 *   intake thread:                                    receives chunk's data
 *
 * The loan comes back with the last byte of data, together with bytes that were read behind them. When the network
 * thread needs it earlier, because a push is dropped or a connection ends, it recalls the loan. It then waits for one
 * piece (SY_PIECE_BYTES) at most.
 *
 * The network thread alone calls these functions. During a loan the connection's parser and receiver, and the memory
 * for the chunk, belong to the other thread; the network thread may still write to the socket. TLS connections are not
 * lent, since reading and writing change the same TLS state: see bulk.h. */
#ifndef DL_SYNCER_NET_INTAKE_H
#define DL_SYNCER_NET_INTAKE_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "syncer/net/placed.h"

#define SY_INTAKE_THREADS_MAX 3 /* With the network thread about 15 GB/s: more than networks bring. */
/* Loans that one thread can have at a time; further connections are received by the network thread. */
#define SY_LOANS_MAX 256
/* A loan is worth its cost only when at least so much of the chunk is still to come. */
#define SY_LOAN_BYTES_MIN (64u << 10)

struct sy_intake; /* Opaque. */

/* Where a loan is. BACK: the thread has returned it, and the network thread has not taken it yet. */
enum sy_loan_where { SY_LOAN_HOME, SY_LOAN_AWAY, SY_LOAN_BACK };

/* A connection's receiving end. Zero it first; the owner then sets `fd`, `parser`, `receive` and `owner`. */
struct sy_loan {
    int fd;
    struct dl_ws_parser *parser;
    struct sy_receive *receive;
    void *owner;
    /* Who receives for this connection: 0 nobody was chosen yet, 1 the network thread, 2 and more an intake thread. */
    uint32_t hand;
    _Atomic uint64_t bytes; /* Bytes received during all loans so far; grows during a loan. */
    enum dl_rc rc;          /* After a loan: DL_ENET when the connection is broken. */
    size_t beside_bytes;    /* After a loan: so many bytes in `beside` came behind the data. */
    uint8_t beside[SY_BESIDE_BYTES];
    /* Used by the intake, under its lock. */
    enum sy_loan_where where;
    uint32_t slot;
    atomic_bool recalled;
    struct sy_loan *prev, *next;
};

/* Starts `threads` threads (1 to SY_INTAKE_THREADS_MAX). */
DL_MUST_CHECK enum dl_rc sy_intake_new(uint32_t threads, struct sy_intake **out, struct dl_err *err);
/* Returns a descriptor that is readable while some loan has come back. It belongs to the intake. */
int sy_intake_fd(const struct sy_intake *intake);
/* Ends the threads; all loans are back. */
void sy_intake_stop(struct sy_intake *intake);
void sy_intake_free(struct sy_intake *intake); /* NULL is fine. No loan may be away. */

/* Lends the connection when another thread is to receive for it and enough data are still to come. Returns true when it
 * was lent. The first call for a connection chooses who receives for it; connections are spread evenly over the intake
 * threads and the network thread. */
bool sy_intake_lend(struct sy_intake *intake, struct sy_loan *loan);
/* Ends a loan early: no thread uses it on return. Unless it was not lent at all, sy_intake_take will return it. */
void sy_intake_recall(struct sy_intake *intake, struct sy_loan *loan);
/* Returns the next loan that has come back, which is then the network thread's again; NULL: there is none. */
struct sy_loan *sy_intake_take(struct sy_intake *intake);
/* Ends all use of the connection, which is about to be closed, wherever its receiving end is. Its place among the
 * chosen thread's connections is free for others. */
void sy_intake_forget(struct sy_intake *intake, struct sy_loan *loan);

#endif
