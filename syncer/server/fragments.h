/* The job's layout, and the versions of this shard's fragments that are in memory. */
#ifndef SY_SERVER_FRAGMENTS_H
#define SY_SERVER_FRAGMENTS_H

#include "common/tensor/layout.h"
#include "syncer/merge/buffers.h"
#include "syncer/server/process.h"

/* The stages of a round. They follow one another, but most of the broadcast happens during the commit. */
enum sy_stage {
    SY_STAGE_WAIT,     /* From the pull until the first push is announced. */
    SY_STAGE_TRANSFER, /* Until the round is closed: pushes arrive, and the grace window passes. */
    SY_STAGE_MERGE,    /* The merge, with the encoding for the broadcast. */
    SY_STAGE_COMMIT,   /* From the end of the merge until the version is durable. */
    /* The part of the commit during which some receiver had all but the last chunk, and waited. */
    SY_STAGE_HELD,
    /* From when sending could begin until the last receiver's socket has taken the last byte. */
    SY_STAGE_BROADCAST,
    SY_STAGE_COUNT
};
/* A fragment of this shard, as the network thread sees it. Like a connection, it is a record that the modules of a
 * round fill in together: incoming.c its pushes, rounds.c its versions, times.c its times. */
struct sy_held_fragment {
    uint32_t fragment;        /* Index in the layout. */
    struct sy_frames *frames; /* Newest committed version; NULL: none yet. */
    struct sy_frames *held;   /* The version after `frames`, which is being committed; NULL: none. */
    struct sy_frames *deltas[SY_STREAM_KEPT_MAX]; /* By version, modulo the length. */
    struct sy_incoming *pushes;                   /* Pushes of all rounds that are not merged yet. */
    bool busy;                                    /* The pipeline has a round of the fragment. */
    uint64_t pull_round;                          /* The round that was last pulled. */
    /* When the round was pulled, its first push was announced, and it was closed. */
    int64_t pull_ns, arrival_ns, closed_ns;
    /* When the sending of `frames` could begin, and when its last byte so far was sent; 0: not yet. */
    int64_t begun_ns, sent_ns;
    /* When `held` could be sent, and when the first connection had all but its last chunk; 0: not yet. */
    int64_t offered_ns, parked_ns;
    double stage_seconds[SY_STAGE_COUNT]; /* The last round's times. */
    bool pull_seed;                       /* That pull asks for a first state: parameters, not differences. */
    struct sy_buffer_history buffers;
};

struct sy_fragments {
    struct dl_layout *layout; /* NULL until the first HELLO, unless it was restored. */
    uint32_t count;           /* Fragments of this shard; local index i is fragment shard + i x shards. */
    uint32_t capacity;        /* What tables have room for. The layout of a small model has fewer. */
    struct sy_held_fragment *held;
};

bool sy_fragments_open(struct sy_server *server); /* False: no memory. */
/* Call once the pushes, deltas and versions are dropped. */
void sy_fragments_close(struct sy_server *server);
/* Frees the layout, and owns `layout`, which may be NULL, in its place. */
void sy_fragments_set_layout(struct sy_server *server, struct dl_layout *layout);
/* Whether every fragment has a durable version. */
bool sy_has_weights(const struct sy_server *server);

/* Index of a fragment among those of this shard. */
static inline uint32_t sy_local_index(const struct sy_server *server, uint32_t fragment)
{
    return fragment / server->spec->syncer.shards;
}
static inline bool sy_is_ours(const struct sy_server *server, uint32_t fragment)
{
    return fragment % server->spec->syncer.shards == server->options->shard &&
           fragment / server->spec->syncer.shards < server->fragments->count;
}

#endif
