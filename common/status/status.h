/* dl_status: one view of a job, put together from the /status of each of its syncer shards.
 *
 * A shard reports on its own fragments only, yet every learner is connected to every shard. So each number has a rule
 * by which the shards' values are combined. One shard's view combined with nothing is itself, and the order of shards
 * does not matter.
 *
 *   sum           rounds merged, verdicts, bytes in and out, resident bytes, a learner's merged pushes, fragments
 *   maximum       step, tokens, learners wanted, joins, leaves, refusals, grace window, needed quorum, times,
 *                 those of goodput, and how far a learner is behind and has waited: the slowest shard decides the pace
 *   minimum       connected learners and pushes at hand (a learner counts once every shard has it), goodput, uptime,
 *                 phase: the job is only as far as its least advanced shard
 *   mean          merged and lost tokens; the job's are weighted by the shards' numbers of fragments
 *   slowest       a learner's link (the lowest uplink), and the tuning (the longest interval)
 *   most tokens   loss, and the message of equal phases, are those of the shard that has heard of the most tokens
 *   validation    the first loss is the one measured at the fewest tokens, the last the one at the most
 *   data          from shard 0 alone, which keeps the ledger
 *   result        there once every shard has one; the worst of failed, timeout, requested, succeeded
 *
 * Shards that do not answer are left out and counted: `shards_heard` of `shards` did.
 *
 * Pure; any thread. */
#ifndef DL_COMMON_STATUS_STATUS_H
#define DL_COMMON_STATUS_STATUS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/status/sites.h"
#include "common/text/json.h"
#include "common/wire/wire.h"

#define DL_STATUS_LEARNERS_MAX 4096 /* Entries kept; a shard also lists learners that left. */
#define DL_STATUS_RESULT_NONE (-1)

/* In order of progress. */
enum dl_status_phase {
    DL_STATUS_UNREACHABLE,
    DL_STATUS_WAITING_FOR_LEARNERS,
    DL_STATUS_SEEDING,
    DL_STATUS_WAITING_FOR_QUORUM,
    DL_STATUS_WARMUP,
    DL_STATUS_TRAINING,
    DL_STATUS_FINISHING,
    DL_STATUS_ENDED,
    DL_STATUS_PHASE_COUNT
};
const char *dl_status_phase_name(enum dl_status_phase phase);

/* The least over the shards is shown. */
enum dl_learner_link { DL_LINK_BANNED, DL_LINK_LEFT, DL_LINK_LOST, DL_LINK_CONNECTED };
const char *dl_learner_link_name(enum dl_learner_link link);

#define DL_STATUS_WORD_MAX 24

struct dl_network_status { /* A learner's link to a syncer. 0 or empty: not measured. */
    double up_bytes_per_second, down_bytes_per_second, needed_bytes_per_second, rtt_seconds;
    uint32_t interval;
    char codec[DL_STATUS_WORD_MAX];
};

struct dl_tuning_status {       /* The exchange settings in force. */
    uint32_t interval, overlap; /* Interval 0: unknown. */
    char compression[DL_STATUS_WORD_MAX], broadcast_compression[DL_STATUS_WORD_MAX];
};

struct dl_learner_status {
    uint32_t learner;
    char uid[DL_WIRE_UID_MAX];
    char pool[DL_SPEC_NAME_MAX], site[DL_SPEC_NAME_MAX]; /* Empty: unknown. */
    uint64_t admission; /* A number that one shard gave; 0 where several shards were combined. */
    enum dl_learner_link link;
    uint64_t step, tokens;
    double tokens_per_second, step_seconds, loss; /* Loss NaN: unknown. */
    uint64_t behind;                              /* Versions yet to be applied, the most over fragments. */
    double heard_seconds_ago, waited_seconds;
    uint64_t pushes_merged;
    double tokens_merged, tokens_lost;
    struct dl_network_status network;
    bool is_remote;      /* It joined by invitation. */
    double download;     /* The share of the model that it has been sent; 1 once it trains. */
    uint32_t state_from; /* Learner whose state it took over, plus 1; 0: nobody's. */
    uint32_t shards;     /* Shards that list it. */
};

struct dl_fragment_status {
    uint32_t fragment;
    uint64_t version, round;
    bool open;
    uint32_t have, need, asked;
};

struct dl_validation {
    bool known;
    double loss;
    uint64_t tokens, round;
};

struct dl_data_status { /* The job's data, in sequences. */
    bool known;
    uint64_t positions, counted, leased, queued;
    uint64_t span; /* Positions in each part of a stream; 0: positions are sequences. */
};

enum { DL_LEAVE_KINDS = 5, DL_TIME_KINDS = 6 };

struct dl_job_status {
    char job[DL_SPEC_NAME_MAX];
    uint32_t shard; /* Says which one, where this is a single shard's view. */
    uint32_t shards, shards_heard;
    enum dl_status_phase phase;
    char message[DL_WIRE_TEXT_MAX];
    char warning[DL_WIRE_TEXT_MAX];    /* What is wrong although the job goes on; empty: nothing. */
    char degraded[DL_STATUS_WORD_MAX]; /* The condition reason, if the warning means that training is lost. */
    uint64_t round, step, tokens, token_budget;
    enum dl_budget_unit unit;
    double tokens_merged, tokens_lost; /* Lost NaN: the syncer does not report it. */
    struct dl_tuning_status tuning;
    double loss, goodput;                      /* NaN: unknown. */
    double computed_seconds, possible_seconds; /* The learners' time that goodput is the ratio of; 0: unknown. */
    /* Shares of the learners' time spent waiting, for others to come as far and for merges; NaN: unknown. */
    double waiting_others, waiting_merges;
    uint32_t quorum_have, quorum_need;
    uint32_t learners_wanted, connected;
    uint32_t remote; /* The connected learners that joined by invitation. `learners_wanted` excludes them. */
    struct dl_sites sites;
    struct dl_validation validation_first, validation_last;
    struct dl_data_status data;
    uint64_t verdicts[DL_VERDICT_COUNT];
    uint64_t joins, leaves[DL_LEAVE_KINDS], refusals;
    double times[DL_TIME_KINDS]; /* Seconds. The names of leaves and times are in status.c. */
    double grace_seconds;
    uint64_t bytes_in, bytes_out, resident_bytes;
    uint64_t parameters; /* Size of the whole model; 0 until a learner has joined. */
    double uptime_seconds;
    int result; /* enum dl_stop_result, or DL_STATUS_RESULT_NONE. */
    uint32_t learner_count, fragment_count;
    struct dl_learner_status *learners;   /* Ascending learner id; within one, newest admission first. */
    struct dl_fragment_status *fragments; /* Ascending. */
};

void dl_status_init(struct dl_job_status *status);    /* Nothing heard yet. */
void dl_status_release(struct dl_job_status *status); /* Frees what it holds and makes it as after init. */

/* Reads one shard's /status, or a combined one. Unknown members are ignored, missing ones are zero or unknown. `*out`
 * must be initialised; its former content is released on success. DL_EINVAL: not an object of that kind. */
DL_MUST_CHECK enum dl_rc dl_status_parse(const char *text, size_t size, struct dl_job_status *out, struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_status_parse_tree(const cJSON *tree, struct dl_job_status *out, struct dl_err *err);

/* Combines the views of `count` shards; NULL for one that has not been heard. `*out` must be initialised and is
 * replaced. */
DL_MUST_CHECK enum dl_rc dl_status_combine(const struct dl_job_status *const *shards, uint32_t count,
                                           struct dl_job_status *out, struct dl_err *err);

/* Newest entry of a learner id, or NULL. Borrowed. */
const struct dl_learner_status *dl_status_learner(const struct dl_job_status *status, uint32_t learner);

/* Merged share of a learner id over all its listed processes; NaN: unknown. */
double dl_status_learner_share(const struct dl_job_status *status, uint32_t learner);

/* Writes the members of the view into an object that `out` has open, in the names of /status. */
void dl_status_put(const struct dl_job_status *status, struct dl_json_out *out);

/* "succeeded", "requested", "timeout", "failed" and back; DL_STATUS_RESULT_NONE for anything else. */
const char *dl_status_result_name(int result);
int dl_status_result_parse(const char *name);

#endif
