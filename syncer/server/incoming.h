/* Owns the memory of pushes until they are merged or dropped. */
#ifndef SY_SERVER_INCOMING_H
#define SY_SERVER_INCOMING_H

#include "syncer/server/process.h"

struct sy_summed { /* What a relay's SUM has said (sums.h). Once it is complete, its pushes share it and their data. */
    uint32_t references, count;
    struct dl_summand summands[DL_SUMMANDS_MAX];
    char spread[];
};

/* A push that is on its way or has arrived. It stays until its round is merged, or until it is refused. */
struct sy_incoming {
    struct sy_incoming *next; /* The next push of the same fragment. */
    uint64_t round;
    uint32_t fragment; /* Index in the layout. */
    uint32_t member;
    uint64_t admission;
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
    struct dl_push_facts facts;
    enum dl_codec codec;
    bool has_tail;
    bool complete, intact; /* All bytes are there; no checksum failed. */
    bool in_task;          /* The pipeline reads `encoded`, so the push must stay until its task is done. */
    int64_t begun_ns;
    uint64_t bytes;
    uint8_t *encoded;
    double *slice_squares;         /* Sums of squares of what has been received, one for each slice of the fragment. */
    struct sy_direction direction; /* Where it points; valid once it is complete. */
    uint64_t ticket;               /* Not 0: a relay holds or held the data. */
    struct sy_summed *summed;      /* NULL: no SUM has come on its connection, and none is complete. */
};

struct sy_push_memory {
    uint64_t bytes, bytes_peak, bytes_max; /* In use, the most ever used, the bound. */
    uint64_t tickets;                      /* The last one that was given out. */
};

static inline bool sy_incoming_is_held(const struct sy_incoming *push)
{
    return push->ticket != 0 && push->summed == NULL;
}

void sy_incoming_set_limit(struct sy_server *server, uint64_t bytes_max);
/* Whether a push has been announced and is not complete, unless a relay still holds its data. */
bool sy_conn_awaits_push(const struct sy_conn *conn);
/* Makes room for a push that was announced and accepted by the core. NULL: the bound is reached, or
 * there is no memory. */
struct sy_incoming *sy_incoming_new(struct sy_server *server, struct sy_conn *conn,
                                    const struct dl_wire_push *announced);
/* Frees a push, wherever it is listed. */
void sy_incoming_drop(struct sy_server *server, struct sy_incoming *push);
/* Completes a push with the data of the sum that `carrier` has received. */
void sy_incoming_share(struct sy_server *server, struct sy_incoming *push, const struct sy_incoming *carrier);
/* Adds whole blocks at `offset` to the slices' sums of squares. */
void sy_incoming_measure(const struct sy_server *server, struct sy_incoming *push, uint64_t offset, uint32_t bytes);
/* The norm of the whole push. */
double sy_incoming_norm(const struct sy_server *server, const struct sy_incoming *push);

#endif
