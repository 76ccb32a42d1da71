/* op_chaos: when a job is disturbed on purpose, and how. There are two forms, for `diloco run --chaos`:
 *
 *     kill@35%:2,join@55%              each disturbance when so much of the job's budget is used up
 *     mtbi=10s,for=3min,kinds=kill     at random times, 10 s apart on average, for 3 minutes (also `diloco chaos`)
 *
 * The random form draws everything from its seed: the same seed disturbs at the same times, in the same ways, the same
 * ones of those that run then.
 *
 * Pure; owned by one thread. */
#ifndef OP_LOCAL_CHAOS_H
#define OP_LOCAL_CHAOS_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/hash/rng.h"
#include "common/spec/spec.h"

#define OP_CHAOS_MAX 32         /* Disturbances in a list. */
#define OP_CHAOS_TEXT_MAX 4608  /* Bytes of a plan as text: the path of a run is in it. */
#define OP_CHAOS_LIST_SECONDS 5 /* A list does not say how long a disturbance lasts: so long. */
#define OP_CHAOS_LASTS_SECONDS_MAX 30

enum op_chaos_type {
    OP_CHAOS_KILL,        /* A learner gets SIGKILL; its pod is deleted. */
    OP_CHAOS_PAUSE,       /* A learner stands still: SIGSTOP, and SIGCONT later. */
    OP_CHAOS_SLOW,        /* A learner stands still half of the time. */
    OP_CHAOS_CUT,         /* A learner's connections end. */
    OP_CHAOS_THROTTLE,    /* A learner's connections are slow. */
    OP_CHAOS_KILL_SYNCER, /* A syncer gets SIGKILL; its pod is deleted. */
    OP_CHAOS_FULL_DISK,   /* A syncer cannot write its state. */
    OP_CHAOS_NODE,        /* All pods of the job on one node are deleted. */
    OP_CHAOS_JOIN,        /* More learners are wanted, */
    OP_CHAOS_LEAVE,       /* or fewer. */
    OP_CHAOS_TYPE_COUNT
};

/* Sets of types, as bits 1 << type. */
#define OP_CHAOS_ON_PROCESSES                                                                                          \
    (1u << OP_CHAOS_KILL | 1u << OP_CHAOS_PAUSE | 1u << OP_CHAOS_SLOW | 1u << OP_CHAOS_CUT | 1u << OP_CHAOS_THROTTLE | \
     1u << OP_CHAOS_KILL_SYNCER | 1u << OP_CHAOS_FULL_DISK)
#define OP_CHAOS_ON_PODS (1u << OP_CHAOS_KILL | 1u << OP_CHAOS_KILL_SYNCER | 1u << OP_CHAOS_NODE)
#define OP_CHAOS_OF_SYNCERS (1u << OP_CHAOS_KILL_SYNCER | 1u << OP_CHAOS_FULL_DISK)
#define OP_CHAOS_LASTING                                                                                               \
    (1u << OP_CHAOS_PAUSE | 1u << OP_CHAOS_SLOW | 1u << OP_CHAOS_THROTTLE | 1u << OP_CHAOS_FULL_DISK)

const char *op_chaos_name(enum op_chaos_type type); /* "kill-syncer" */
static inline bool op_chaos_is(enum op_chaos_type type, uint32_t set)
{
    return (set >> type & 1) != 0;
}

struct op_chaos_action {
    enum op_chaos_type type;
    double at; /* In a list: share of the budget, 0..1. At random: seconds since it began. */
    bool has_argument;
    uint32_t argument;    /* In a list: learner, shard, or how many learners. */
    uint64_t choice;      /* At random: of N that run, number `choice % N` is meant. */
    double lasts_seconds; /* 0 for those that are over at once. */
};

struct op_chaos {
    bool is_random;
    /* A list: */
    uint32_t count, done;
    struct op_chaos_action actions[OP_CHAOS_MAX]; /* By time; equal times as written. */
    /* At random: */
    double mtbi_seconds, for_seconds; /* Mean time between interruptions; how long it goes on. */
    uint64_t seed;
    uint32_t kinds;    /* Set of types. */
    char beside[4096]; /* Folder of an undisturbed run to compare with; "": none. */
    struct dl_rng rng; /* Draws `next`. */
    struct op_chaos_action next, taken;
};

/* `possible`: the types that can be done in this place. `spec` is for lists, which are checked against it; NULL: only
 * the random form is taken. DL_EINVAL: the text quotes the part that is wrong and says what is allowed. */
DL_MUST_CHECK enum dl_rc op_chaos_parse(const char *text, const struct dl_spec *spec, uint32_t possible,
                                        struct op_chaos *out, struct dl_err *err);

/* Writes the random form as text; op_chaos_parse reads it. */
void op_chaos_text(const struct op_chaos *chaos, char out[OP_CHAOS_TEXT_MAX]);

/* The next disturbance that is due at `progress` (0..1; NaN: not known) or `seconds` after the beginning, or NULL. It
 * is taken: the next call gives the one after it. Valid until then. */
const struct op_chaos_action *op_chaos_take(struct op_chaos *chaos, double progress, double seconds);

/* Whether nothing is to come any more. */
bool op_chaos_is_over(const struct op_chaos *chaos, double seconds);

#endif
