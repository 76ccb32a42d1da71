/* sy_gather: holds the pushes of a site's learners back until they can cross the long link as one sum.
 *
 * A PUSH goes on at once, so each learner's tape, lease and verdict stay its own. Only its data wait
 * (common/wire/relay.h): for the learners that were pulled too and are about as fast, and for little more than one of
 * their steps. Whatever goes wrong later, the learners keep their work, as after any lost push.
 *
 * Pure except for malloc; one thread at a time. When another sender may be able to proceed, `cache->changes` grows. */
#ifndef DL_SYNCER_SITE_CORE_GATHER_H
#define DL_SYNCER_SITE_CORE_GATHER_H

#include "common/wire/meter.h"
#include "syncer/site/core/cache.h"
#include "syncer/site/core/filter.h"

struct sy_hold; /* Opaque. */

struct sy_sender {            /* One learner's connection. Zeroed: its pushes pass. */
    struct sy_gather *gather; /* NULL: it has not joined, or has left. */
    LIST_ENTRY(sy_sender) others;
    uint32_t learner;
    int64_t step_ns; /* A running mean. */
    bool is_leaving, is_in_warmup;
    bool is_absent; /* It was waited for in vain, and has not reported a step since. */
    bool is_pulled[DL_SPEC_FRAGMENTS_MAX];
    uint64_t backlog_bytes;                  /* Bytes of sums that its connection has yet to send. */
    TAILQ_HEAD(sy_hold_list, sy_hold) holds; /* Oldest first, and at most one per fragment. */
};

struct sy_gather { /* For one shard. Zeroed but for `cache` and `relay`: empty. */
    struct sy_cache *cache;
    uint64_t relay;       /* As in HELLO. */
    struct dl_meter down; /* Measures all connections together, since each learner sees only its share of the link. */
    int64_t shortage_ns;  /* Until when the syncer is told that memory is short. */
    int64_t now_ns;       /* The shell sets it before each call. */
    uint64_t epoch;
    struct dl_layout *layout;
    struct sy_filter filter;
    LIST_HEAD(sy_sender_list, sy_sender) senders;
};

void sy_gather_release(struct sy_gather *gather);
void sy_gather_on_shortage(struct sy_gather *gather); /* A push or an update has found no room. */

/* The syncer has granted DL_FEATURE_SUMS. `tensors` come from the learner's HELLO. Senders of other epochs leave. */
DL_MUST_CHECK enum dl_rc sy_gather_join(struct sy_gather *gather, struct sy_sender *sender,
                                        const struct dl_wire_welcome *welcome, struct dl_bytes_view tensors,
                                        struct dl_err *err);
/* Its pushes are gone, and the sums that they are in are withdrawn. Fine for a sender that has not joined. */
void sy_gather_leave(struct sy_sender *sender);

/* The rest is for senders that have joined. */

/* Takes note of META, PULL, PUSH_NONE or GOODBYE. */
void sy_gather_observe(struct sy_sender *sender, const struct dl_wire_message *message);
/* Returns whether the data are to be held. */
bool sy_gather_on_push(struct sy_sender *sender, const struct dl_wire_push *push);
bool sy_gather_holds(const struct sy_sender *sender, uint64_t transfer);
struct sy_chunk {
    uint64_t transfer, offset;
    const uint8_t *data;
    uint32_t bytes;
};
/* Takes a chunk of a transfer that is held. DL_EPROTO. */
DL_MUST_CHECK enum dl_rc sy_gather_on_chunk(struct sy_sender *sender, struct sy_chunk chunk, struct dl_err *err);
void sy_gather_on_hold(struct sy_sender *sender, const struct dl_wire_hold *answer);
/* Whether the syncer has, or does not want, every push that was complete here. */
bool sy_gather_is_settled(const struct sy_sender *sender);

enum sy_outgoing { SY_OUT_NOTHING, SY_OUT_MESSAGE, SY_OUT_CHUNK };
/* Makes the sums that are due, and fills in what the connection is to send next. Both are valid until the next call.
 * Data come only if `has_room`. A call computes one chunk at most, and a sample of the pushes when it makes a sum. */
enum sy_outgoing sy_gather_next(struct sy_sender *sender, bool has_room, struct dl_wire_message *message,
                                struct sy_chunk *chunk);

#endif
