/* sy_rounds: each fragment's round, and each member's answer in it. Both are state machines, which this module moves;
 * pulls.c, pushes.c and closing.c decide when.
 *
 *     round    idle -> pulling <-> grace -> merging -> idle        idle -> seeding -> seeded -> storing -> idle
 *     answer   none -> asked -> announced -> received -> none      with exits to declined, refused and late */
#ifndef DL_SYNCER_CORE_ROUNDS_H
#define DL_SYNCER_CORE_ROUNDS_H

#include "syncer/core/shard.h"

enum sy_round_state {
    SY_ROUND_IDLE,
    SY_ROUND_PULLING, /* Below quorum. */
    SY_ROUND_GRACE,
    SY_ROUND_MERGING, /* Until sy_core_on_committed. */
    SY_ROUND_SEEDING, /* The initial weights are pulled. */
    SY_ROUND_SEEDED,  /* They are here, but other fragments must be stored first. */
    SY_ROUND_STORING,
    SY_ROUND_STATES
};

enum sy_answer_state {
    SY_ANSWER_NONE,
    SY_ANSWER_ASKED,     /* It was pulled, and answers at its next boundary. */
    SY_ANSWER_ANNOUNCED, /* PUSH has come, and the chunks are on their way. */
    SY_ANSWER_RECEIVED,
    SY_ANSWER_DECLINED,
    SY_ANSWER_REFUSED,
    SY_ANSWER_LATE_ANNOUNCED, /* Like ANNOUNCED and RECEIVED, but waiting for the next round to open. */
    SY_ANSWER_LATE_RECEIVED,
};

/* Each push that is not rejected gets one standing (trust/standing.c), from which trust/weight.c derives its weight. */
enum sy_standing {
    SY_STANDING_COUNTED, /* By the work that it reports. */
    SY_STANDING_LIMITED, /* Likewise, up to the guard's limit. */
    SY_STANDING_IGNORED, /* It has no effect on the model, and its tokens do not count. */
};

struct sy_judgement {
    enum sy_standing standing;
    double weight_limit; /* LIMITED: the guard's. IGNORED: the weight of the round's lightest push. */
    double trimmed;      /* The share of its length that the guard clips. */
};

struct sy_offered_push {
    uint64_t round, admission, bytes;
    uint64_t sent_ns; /* The learner's clock; 0: unknown. */
    struct dl_push_facts facts;
    int64_t announced_ns;
    double norm, spread;
    const struct sy_direction *direction; /* Owned by the shell, as long as it holds the push. */
    uint64_t sum;                         /* Equal for pushes that came as one sum; 0: it came by itself. */
    bool was_carried;                     /* It was announced before the open round began. */
    bool is_judged;
    struct sy_judgement judgement;
};

struct sy_answer {
    enum sy_answer_state state;
    uint64_t offered_step, answered_step; /* The learner's step when it pushed, and when it declined or was refused. */
    struct sy_offered_push push;
};

struct sy_round {
    enum sy_round_state state;
    uint64_t number;            /* The round under way, or the last one. */
    uint64_t order;             /* Grows with every opening, so the smallest is due next. */
    uint32_t have, outstanding; /* Answers that are received, and that are asked or announced. */
    uint32_t asked, need;
    bool warmup, final;
    bool flushed;      /* A round has opened since the job began to finish. */
    bool delayed;      /* Its commit has failed and is being retried. */
    bool awaits_apply; /* Nobody has reported the newest version yet. */
    int64_t opened_ns, quorum_ns, closed_ns, committed_ns;
    int64_t pushed_ns; /* When its first push was announced; INT64_MAX: none was. */
    /* GRACE: its end. PULLING: when the round is given up. SEEDING: when to ask again. INT64_MAX: never. */
    int64_t deadline_ns;
    int64_t soften_ns;   /* Warm-up: from then on the plain quorum is enough. */
    double first_norm;   /* L2 norm of the fragment's initial weights, or of a fresh model if that is more. */
    double pace_seconds; /* The step time that set the pace when the round opened. */
    bool ends_outage;    /* It brings the training of an outage, which the momentum must not repeat. */
    uint32_t participant_count;
    struct sy_participant *participants; /* learners.max */
    struct sy_answer *answers;           /* By member. */
};

struct sy_round_means { /* Moving averages in seconds; negative: no sample yet. */
    double wait, transfer, grace, merge, commit, total;
    double store;  /* From closing to the commit. */
    double spread; /* From the commit until a learner has applied it. */
};

struct sy_rounds {
    const struct sy_shard *shard;
    struct sy_round at[DL_SPEC_FRAGMENTS_MAX];
    uint32_t *pushes_held; /* By member, over all fragments. */
    uint64_t next_round, orders, merged, sums;
    /* Every PUSH and PUSH_NONE gets exactly one verdict. */
    uint64_t messages, verdicts[DL_VERDICT_COUNT];
    struct sy_round_means means;
    double grace_seconds;              /* The last window. */
    char delay_text[DL_WIRE_TEXT_MAX]; /* Why a commit is delayed. */
};

static inline bool sy_round_is_open(const struct sy_round *round)
{
    return round->state == SY_ROUND_PULLING || round->state == SY_ROUND_GRACE;
}

static inline bool sy_answer_is_late(const struct sy_answer *answer)
{
    return answer->state == SY_ANSWER_LATE_ANNOUNCED || answer->state == SY_ANSWER_LATE_RECEIVED;
}

static inline bool sy_answer_is_arriving(const struct sy_answer *answer)
{
    return answer->state == SY_ANSWER_ANNOUNCED || answer->state == SY_ANSWER_LATE_ANNOUNCED;
}

static inline bool sy_answer_is_awaited(const struct sy_answer *answer)
{
    return answer->state == SY_ANSWER_ASKED || answer->state == SY_ANSWER_ANNOUNCED;
}

static inline bool sy_answer_has_push(const struct sy_answer *answer)
{
    return answer->state == SY_ANSWER_ANNOUNCED || answer->state == SY_ANSWER_RECEIVED || sy_answer_is_late(answer);
}

/* Whether the push is complete, and no merge has taken it yet. */
static inline bool sy_answer_waits(const struct sy_round *round, const struct sy_answer *answer)
{
    return answer->state == SY_ANSWER_LATE_RECEIVED || (answer->state == SY_ANSWER_RECEIVED && sy_round_is_open(round));
}

/* Begins the next round in state PULLING or SEEDING. */
struct sy_round *sy_round_begin(struct sy_rounds *rounds, uint32_t local, enum sy_round_state state);
void sy_round_move(struct sy_round *round, enum sy_round_state to);
/* The only way to change an answer's state. It keeps `have`, `outstanding` and `pushes_held` right. */
void sy_answer_move(struct sy_rounds *rounds, uint32_t local, uint32_t m, enum sy_answer_state to);
/* Keeps an announced push for the next round, and tells its learner. */
void sy_answer_carry(struct sy_rounds *rounds, uint32_t local, uint32_t m);
void sy_rounds_assign(struct sy_rounds *rounds, uint32_t m);
const char *sy_rounds_delay(const struct sy_rounds *rounds); /* Why a commit is delayed; NULL: none is. */
/* Counts the verdict in `result`, and sends it to `m` unless that is SY_NO_MEMBER. */
void sy_rounds_verdict(struct sy_rounds *rounds, uint32_t m, struct dl_wire_result result);
/* A learner reports a version. The first to report the newest one shows how long an update takes to spread. */
void sy_rounds_applied(struct sy_rounds *rounds, uint32_t local, uint64_t version);

#endif
