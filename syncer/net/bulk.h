/* sy_bulk: spreads the encryption and decryption of chunks over threads.
 *
 * TLS costs a thread about 2 s per GB. A connection's TLS state serves both directions, and libwebsockets uses it too,
 * so it cannot be lent for long as a plain socket is (intake.h). Instead the network thread collects the connections
 * that have data to move, and runs one short task for each on a pool while it waits and works along:
 *
 *   network thread:  collects A, B, C, D -- A -- C -- accounts for all, runs the core -- collects ...
 *   pool thread:                            B -- D
 *
 * So a connection has one owner at any time, and needs no lock. A batch that is too short to pay for waking a thread
 * runs on the network thread, and the pool is only started for the first one that is not. */
#ifndef DL_SYNCER_NET_BULK_H
#define DL_SYNCER_NET_BULK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/pool.h"

#define SY_BULK_THREADS_MAX 4
#define SY_BULK_TASKS_MAX (2 * SY_BULK_THREADS_MAX)
#define SY_BULK_TASK_NS INT64_C(2000000) /* After so long a task leaves the rest for the next batch. */

struct ssl_st;

struct sy_bulk {      /* Zeroed, apart from `threads`. */
    uint32_t threads; /* Including the network thread. */
    struct dl_pool *pool;
    uint64_t batches;   /* That have run. */
    bool is_write_due;  /* For the owner: some connection waits for a batch of writes. */
    double ns_per_byte; /* As measured; 0: not yet. */
    uint64_t bytes;     /* In total, that tasks have moved, */
    int64_t task_ns;    /* and their time. */
    int64_t waited_ns;  /* In total, that the network thread has waited for the others. */
};

struct sy_bulk_task {
    void *context;
    uint64_t bytes; /* That it will probably move. */
};

/* Moves data of one connection until `until_ns` at most, and returns how many bytes. Runs on any thread. */
typedef uint64_t sy_bulk_fn(void *context, int64_t until_ns);

/* How many tasks a batch should have. Two for each thread even out their lengths. */
uint32_t sy_bulk_batch_size(const struct sy_bulk *bulk);
/* Returns when all are done, and what they wrote is visible. */
void sy_bulk_run(struct sy_bulk *bulk, sy_bulk_fn *fn, const struct sy_bulk_task *tasks, uint32_t count);
void sy_bulk_release(struct sy_bulk *bulk);

/* Reads at most one record. DL_AGAIN: nothing is there now. DL_ENET: the connection has ended. */
DL_MUST_CHECK enum dl_rc sy_bulk_read(struct ssl_st *ssl, uint8_t *into, size_t size, size_t *got);
/* Writes records until the socket is full or the time is over. The next write must begin with the bytes after `*sent`,
 * since OpenSSL may have encrypted them already. False: the connection is broken. */
bool sy_bulk_write(struct ssl_st *ssl, const uint8_t *bytes, size_t size, int64_t until_ns, size_t *sent);

#endif
