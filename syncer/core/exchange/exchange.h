/* sy_exchange: what is exchanged with each member: whom a round can ask, and who gets which version in what form.
 *
 * There are two protocols (docs/protocol.md), each with one table of rules. In the basic exchange a member gets every
 * version, and a push that misses its round is dropped. In the adaptive one, no work is lost to a slow link. */
#ifndef DL_SYNCER_CORE_EXCHANGE_H
#define DL_SYNCER_CORE_EXCHANGE_H

#include "syncer/core/exchange/cycle.h"
#include "syncer/core/exchange/links.h"
#include "syncer/core/rounds/rounds.h"

struct sy_partner {
    struct sy_cycle *cycles; /* By local fragment. */
    uint32_t *missed;        /* By local fragment: rounds in a row that got no fresh push of it in time. */
    double transfer_seconds; /* From a push's announcement to its last byte; negative: unknown. */
    uint64_t delivery;       /* The admission in which it was promised the exact final versions. */
    bool has_predecessor;    /* An earlier process of its learner id had left pushes when it joined. */
};

struct sy_stream { /* The deltas of one fragment that the shell keeps: those of the newest `count` versions. */
    uint32_t count;
    enum dl_codec made;                       /* The codec of the delta that is being committed. */
    uint16_t block_bytes[SY_STREAM_KEPT_MAX]; /* By version, modulo the length. */
};

struct sy_exchange {
    const struct sy_shard *shard;
    const struct sy_roster *roster;
    const struct sy_reports *reports;
    const struct sy_links *links;
    struct sy_rounds *rounds;
    struct sy_partner *members;
    struct sy_stream streams[DL_SPEC_FRAGMENTS_MAX];
};

typedef bool sy_exchange_test(const struct sy_exchange *exchange, uint32_t local, uint32_t m);

struct sy_exchange_rules {
    /* The learner keeps its work until a merge takes it: pulls outlive their round, and late pushes are carried. */
    bool keeps_work;
    uint64_t late_versions; /* A push on a base that is this many versions old counts as late for the guard. */

    /* For a learner that trains: */
    sy_exchange_test *can_push;        /* It has work on a base that would be accepted. */
    sy_exchange_test *is_worth_asking; /* It may have such work by its next boundary. */
    sy_exchange_test *awaits_pull;     /* It needs this round's pull even if it has nothing to push. */
    /* For an answer in an open round: */
    sy_exchange_test *may_arrive; /* It is awaited, and can still come within the grace window. */
    sy_exchange_test *is_fresh;   /* It is received, and counts for the quorum by itself. */
    /* For any member: */
    sy_exchange_test *wants_version;  /* It is to get the version that was just committed. */
    sy_exchange_test *may_send_early; /* Sending the next version may begin before it is durable. */
    sy_exchange_test *is_up_to_date;  /* It is close enough to the current version to serve a joiner. */

    /* Completes a pull that already has its round, version and limits. */
    void (*pull)(struct sy_exchange *exchange, uint32_t local, struct sy_queued *pull);
    /* See sy_core_plan_update. */
    bool (*plan_update)(struct sy_exchange *exchange, uint32_t m, uint64_t mirrored, struct dl_wire_update *update);
};

extern const struct sy_exchange_rules sy_basic_exchange, sy_adaptive_exchange;

static inline const struct sy_exchange_rules *sy_rules_of(const struct sy_exchange *exchange, uint32_t m)
{
    return sy_is_adaptive(&exchange->roster->members[m]) ? &sy_adaptive_exchange : &sy_basic_exchange;
}

static inline struct sy_cycle *sy_cycle_of(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return &exchange->members[m].cycles[local];
}

/* Whether the learner's next step boundary may come before the round's deadline. */
bool sy_exchange_boundary_is_near(const struct sy_exchange *exchange, uint32_t local, uint32_t m);
bool sy_exchange_gets_quantized(const struct sy_exchange *exchange, uint32_t m); /* It only approximates versions. */
bool sy_exchange_is_slow(const struct sy_exchange *exchange, uint32_t m);        /* Whole versions take it long. */

/* --- members --- */
void sy_exchange_assign(struct sy_exchange *exchange, uint32_t m, bool must_reset);
void sy_exchange_restore(struct sy_exchange *exchange, uint32_t m);
/* Starts a cycle from the version that HELLO reported. Returns whether the member needs an update now. */
bool sy_exchange_hello(struct sy_exchange *exchange, uint32_t local, uint32_t m, bool quantized);
/* Drops what a lost connection still owed, and with `received_too` also its complete pushes. */
void sy_exchange_drop(struct sy_exchange *exchange, uint32_t m, bool received_too);
/* The member is a new process. Drops the pushes of earlier ones with its learner id, except those of a flush. */
void sy_exchange_succeed(struct sy_exchange *exchange, uint32_t m);
/* Whether an earlier process with the member's learner id has left a push that is not merged yet. A merge takes one
 * push per id, so the member skips that round. */
bool sy_exchange_holds_predecessor(const struct sy_exchange *exchange, uint32_t local, uint32_t m);
void sy_exchange_replan(struct sy_exchange *exchange); /* Call when the links have new plans. */

/* --- pushes --- */
/* Gives a held push its verdict and forgets it. The other pushes of its sum are aborted. */
void sy_exchange_decide(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict);
/* Likewise, and the learner is not asked again soon. */
void sy_exchange_refuse(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict);
/* The learner answers without a push that is kept. `answers_round`: the answer is to the open round's pull. */
void sy_exchange_decline(struct sy_exchange *exchange, uint32_t local, uint32_t m, bool answers_round,
                         enum sy_answer_state state);
void sy_exchange_reset_if_rejected(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict);
void sy_exchange_received(struct sy_exchange *exchange, uint32_t local, uint32_t m);
/* The round closes: accepts what is received, and carries or drops what is on its way. */
void sy_exchange_close(struct sy_exchange *exchange, uint32_t local);
void sy_exchange_abandon_late(struct sy_exchange *exchange, uint32_t local); /* No further round will open. */

/* --- the update stream (stream.c) --- */
/* Whether all of the fragment travels to and from a member in the buffers' codecs, for lack of a tail. */
bool sy_exchange_as_buffers(const struct sy_exchange *exchange, uint32_t local, uint32_t m);
enum dl_codec sy_stream_codec(const struct sy_exchange *exchange, uint32_t local); /* For the closed round. */
void sy_stream_committed(struct sy_exchange *exchange, uint32_t local, enum dl_codec codec);
/* The version on which the member is to get the next delta; 0: it needs another form of update. */
uint64_t sy_stream_base(const struct sy_exchange *exchange, uint32_t local, uint32_t m);
void sy_stream_reported(struct sy_exchange *exchange, uint32_t local, uint32_t m); /* It has a newer version. */

/* --- updates (updates.c) --- */
void sy_update_send(struct sy_exchange *exchange, uint32_t local, uint32_t m);
void sy_updates_committed(struct sy_exchange *exchange, uint32_t local); /* Chooses who gets the new version. */
void sy_updates_finish(struct sy_exchange *exchange, uint32_t m);    /* Sends the exact final versions that it lacks. */
void sy_updates_pause(struct sy_exchange *exchange, uint32_t local); /* The fragment's last round is over. */
/* Sends the exact model to learners with quantized copies, and returns whether all have it. */
bool sy_updates_deliver(struct sy_exchange *exchange);

#endif
