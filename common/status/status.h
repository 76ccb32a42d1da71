/* dl_status: what a syncer shard reports at /status, and the view of a whole job that is combined from all shards.
 *
 * A shard reports on its own fragments only, yet every learner is connected to every shard. So each field has a rule
 * by which the shards' values combine, in the table of fields.c. One shard's view combined with nothing is itself, and
 * the order of shards does not matter. Shards that do not answer are left out: `shards_heard` of `shards` did.
 *
 * To add a field, add a member here, a row in fields.c and its value in syncer/server/status.c.
 *
 * Pure; any thread. */
#ifndef DL_COMMON_STATUS_STATUS_H
#define DL_COMMON_STATUS_STATUS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/status/audit.h"
#include "common/status/sites.h"
#include "common/status/warning_code.h"
#include "common/status/warnings.h"
#include "common/storage_notices.h"
#include "common/text/record.h"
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
#define DL_KEPT_CHECKPOINTS_TEXT_MAX 128
#define DL_STATUS_WARNING_MAX (DL_ERR_TEXT_MAX + 64) /* An error and the words that introduce it. */
enum { DL_LEAVE_KINDS = 5, DL_TIME_KINDS = 6, DL_STAGES = 6 };

struct dl_network_status { /* A learner's link to a syncer. 0 or empty: not measured. */
    double up_bytes_per_second, down_bytes_per_second, needed_bytes_per_second, rtt_seconds;
    uint32_t interval;
    char codec[DL_STATUS_WORD_MAX], down_codec[DL_STATUS_WORD_MAX];
};

struct dl_tuning_status {       /* The exchange settings in force. */
    uint32_t interval, overlap; /* Interval 0: unknown. */
    char compression[DL_STATUS_WORD_MAX], broadcast_compression[DL_STATUS_WORD_MAX];
    char limit[DL_STATUS_WORD_MAX]; /* What lengthens the interval: link, disk or cpu. Empty: nothing does. */
};

struct dl_learner_status {
    uint32_t learner;
    char uid[DL_WIRE_UID_MAX];
    char pool[DL_SPEC_NAME_MAX], site[DL_SPEC_NAME_MAX]; /* Empty: unknown. */
    uint64_t admission; /* A number that one shard gave; 0 where several shards were combined. */
    enum dl_learner_link link;
    uint64_t step, tokens;
    double tokens_per_second, step_seconds, loss; /* Loss NaN: unknown. */
    bool is_loss_infinite;                        /* Or NaN. `loss` is then the last finite one. */
    uint64_t behind;                              /* Versions yet to be applied, the most over fragments. */
    double heard_seconds_ago, waited_seconds;
    uint64_t pushes_merged, pushes_refused;
    uint32_t refused; /* Pushes in a row that were refused for their content. */
    char refused_as[DL_STATUS_WORD_MAX];
    double agreement; /* Mean cosine between its pushes and those of the others; 0: unknown. */
    bool serves;      /* It offers its state to joiners. */
    double tokens_merged, tokens_lost;
    double weight_share; /* Its share of the weight in recent merges; NaN: unknown. */
    struct dl_network_status network;
    bool is_remote;      /* It joined by invitation. */
    bool is_standby;     /* A replacement syncer could start from its base copy. */
    double download;     /* The share of the model that it has been sent; 1 once it trains. */
    uint32_t state_from; /* Learner whose state it took over, plus 1; 0: nobody's. */
    /* Where its optimizer moments came from, and its `state=` and schedule. */
    enum dl_origin moments, essential;
    bool lacks_state; /* It has not confirmed the job's `state=` and schedule, which may exist elsewhere. */
    bool is_main;     /* Its script writes the job's results. */
    bool is_paused;   /* It is connected and takes no steps, as during an evaluation. */
    uint32_t shards;  /* Shards that list it. */
};

struct dl_fragment_status {
    uint32_t fragment;
    uint64_t version, round;
    bool open;
    uint32_t have, need, asked;
    double seconds[DL_STAGES]; /* Its last round, by stage. */
};

struct dl_validation {
    bool known;
    double loss;
    uint64_t tokens, round;
    char parameter_hash[DL_STATUS_WORD_MAX];
};

struct dl_data_status { /* The job's data, in sequences. */
    bool known;
    uint64_t positions, counted, leased, queued;
    uint64_t span; /* Positions in each part of a stream; 0: positions are sequences. */
};

struct dl_failover_status { /* Known if the shard prepares for a failover. */
    bool known;
    uint32_t term;
    bool has_checkpoint;   /* The bucket has a complete checkpoint. */
    bool is_from_learners; /* The state folder began with a learner's weights, in a takeover. */
};

struct dl_spread { /* The seconds that a stage took in recent rounds. */
    bool known;
    double min, median, max;
};

struct dl_job_status {
    char job[DL_SPEC_NAME_MAX];
    char version[DL_WIRE_RELEASE_MAX]; /* The shard's release; empty: 0.8.0 or earlier. */
    uint32_t shard;                    /* Says which one, where this is a single shard's view. */
    uint32_t shards, shards_heard;
    uint64_t epoch;
    enum dl_status_phase phase;
    char message[DL_WIRE_TEXT_MAX];
    char warning[DL_STATUS_WARNING_MAX];   /* What is wrong although the job goes on; empty: nothing. */
    char degraded[DL_STATUS_WORD_MAX];     /* The condition reason, if the warning means that training is lost. */
    char roll_back_to[DL_STATUS_WORD_MAX]; /* The checkpoint that the warning advises to go back to; empty: none. */
    char storage_warning[DL_STATUS_WARNING_MAX]; /* What is not stored, whatever else `warning` says. */
    char model_warning[DL_WIRE_TEXT_MAX];        /* The same for a rising loss, wrong counts and refused pushes. */
    enum dl_warning_code warning_code, storage_warning_code;
    char installing[DL_WIRE_TEXT_MAX];         /* The learners that install their requirements, as in " 0 3 ". */
    char last_checkpoint[DL_STATUS_WORD_MAX];  /* The newest that no rollback has undone; empty: none. */
    char whole_checkpoint[DL_STATUS_WORD_MAX]; /* The same, if all shards are combined and name that one. */
    bool keeps_checkpoints;                    /* The shard takes a list of checkpoints to keep, */
    char kept_checkpoints[DL_KEPT_CHECKPOINTS_TEXT_MAX]; /* and has this one. */
    char lost_checkpoint[DL_STATUS_WORD_MAX];            /* One of those that the shard no longer has; empty: none. */
    uint32_t named_checkpoints;                          /* Those that users have requested, */
    uint64_t named_volume_bytes, named_bucket_bytes;     /* and the room that they take. */
    uint64_t round, step, tokens, token_budget;
    enum dl_budget_unit unit;
    uint64_t tokens_trained;           /* `tokens` and the work that was lost. */
    double tokens_merged, tokens_lost; /* Lost NaN: the syncer does not report it. */
    uint64_t job_steps;                /* Those of `step` that are merged; 0: the syncer does not report it. */
    char stage[DL_STATUS_WORD_MAX];    /* As in training.stage, or "undecided"; empty: the merge rule has none. */
    struct dl_tuning_status tuning;
    double loss, goodput;                      /* NaN: unknown. */
    double computed_seconds, possible_seconds; /* The learners' time that goodput is the ratio of; 0: unknown. */
    /* Shares of the learners' time spent waiting, for others to come as far and for merges; NaN: unknown. */
    double waiting_others, waiting_merges;
    uint32_t quorum_have, quorum_need;
    uint32_t learners_wanted, connected, evaluators;
    uint32_t remote; /* The connected learners that joined by invitation. `learners_wanted` excludes them. */
    struct dl_sites sites;
    double billed_bytes_per_hour;        /* The sum over `sites`. */
    uint32_t zones_digest;               /* The table of zones that a shard has (common/zones.h); 0: it takes none. */
    struct dl_warnings learner_warnings; /* Only shard 0 has them. */
    struct dl_validation validation_first, validation_last;
    struct dl_data_status data;
    struct dl_audit audit;
    struct dl_failover_status failover;
    uint64_t verdicts[DL_VERDICT_COUNT];
    uint64_t joins, leaves[DL_LEAVE_KINDS], recoveries, refusals;
    double times[DL_TIME_KINDS]; /* Seconds. The names of leaves and times are in fields.c. */
    struct dl_spread recent[DL_STAGES];
    double grace_seconds;
    uint64_t bytes_in, bytes_out, push_bytes, store_bytes, resident_bytes;
    uint64_t bucket_bytes_per_week; /* Uploads at their current size and pace; 0: unknown, or none. */
    uint64_t parameters;            /* Size of the whole model; 0 until a learner has joined. */
    double uptime_seconds;
    enum dl_final_upload final_upload;
    struct dl_keeping keeping;
    int result; /* enum dl_stop_result, or DL_STATUS_RESULT_NONE. */
    uint32_t learner_count, fragment_count;
    struct dl_learner_status *learners;   /* Ascending learner id; within one, newest admission first. */
    struct dl_fragment_status *fragments; /* Ascending. */
};

extern const struct dl_record_field dl_job_record, dl_learner_record, dl_fragment_record; /* Without their arrays. */
extern const char *const dl_status_phase_names[], *const dl_status_link_names[];
extern const char *const dl_stage_names[DL_STAGES + 1];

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

void dl_status_sort(struct dl_job_status *status); /* Puts learners and fragments in the order given above. */

/* Newest entry of a learner id, or NULL. Borrowed. */
const struct dl_learner_status *dl_status_learner(const struct dl_job_status *status, uint32_t learner);

/* Merged share of a learner id over all its listed processes; NaN: unknown. */
double dl_status_learner_share(const struct dl_job_status *status, uint32_t learner);
/* The same for its share of the weight. */
double dl_status_learner_weight(const struct dl_job_status *status, uint32_t learner);

/* Writes the members of the view into an object that `out` has open, in the names of /status. */
void dl_status_put(const struct dl_job_status *status, struct dl_json_out *out);
void dl_status_put_as(const struct dl_job_status *status, enum dl_record_form form, struct dl_json_out *out);

/* "succeeded", "requested", "timeout", "failed" and back; DL_STATUS_RESULT_NONE for anything else. */
const char *dl_status_result_name(int result);
int dl_status_result_parse(const char *name);

#endif
