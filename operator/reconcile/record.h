/* op_job_record: what the controller must not forget about a job, and the decisions that follow from that alone.
 *
 * It is saved in status.controllerState, beside the state of the planner, failover and sizing, the proven templates
 * and the public objects (controller/saved.c). All else is a cache, which may be lost between any two passes.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_RECORD_H
#define OP_RECONCILE_RECORD_H

#include "common/text/record.h"
#include "operator/reconcile/conditions.h"
#include "operator/reconcile/outage.h"

#define OP_KEY_ID_MAX 17

struct op_budget { /* 0: no limit. */
    uint64_t tokens, rounds;
};

enum op_setup_stage { OP_SETUP_DONE, OP_SETUP_OPEN, OP_SETUP_HELD, OP_SETUP_REPLACING }; /* See controller/setup.h. */

struct op_setup {
    enum op_setup_stage stage;
    uint64_t parameters; /* While replacing: the model's size. */
    uint64_t held_for;   /* While held: a digest of the spec and the limits that could not hold the model, */
    char message[OP_CONDITION_MESSAGE_MAX]; /* and what to change. */
};

struct op_for_job {             /* Never reset. */
    bool chooses_shards;        /* The job began without syncer.shards, under an operator that chooses them. */
    uint32_t shards, fragments; /* As chosen; 0: the spec's value, or its default. */
    uint32_t learners_max;      /* The most that an omitted learners.max has meant. */
    bool has_found_claims;      /* Some were there before its first StatefulSet, and may know higher incarnations. */
    struct op_setup setup;
    uint64_t parameters;             /* The model's size as the syncers reported it; 0: unknown. */
    uint32_t syncer_violations;      /* See admission.h. */
    struct op_budget trained_budget; /* The last one that it trained toward. */
    char key_id[OP_KEY_ID_MAX];      /* Identifies the signing key of the job's secret; empty: unknown. */
    struct op_outage outage;
    struct op_flaws flaws;                    /* A rollback clears them. */
    uint64_t rollback;                        /* A digest of the last rollback's annotation; 0: there is none. */
    bool is_rolled_back;                      /* The job has not been resumed since. */
    char last_checkpoint[DL_STATUS_WORD_MAX]; /* As the syncers last reported it. */
    uint64_t reopened; /* The job's generation when it last went on after an end; 0: it never has. */
};

struct op_for_attempt {                  /* Reset when a job that is over goes on. */
    uint64_t tried_edit;                 /* The last edit before it began to end; 0: unknown. */
    uint64_t ended_digest;               /* Identifies the spec with which it ended. */
    char syncer_error[DL_WIRE_TEXT_MAX]; /* Why the syncers have ended the job. */
};

struct op_errors {
    char evaluator_failure[OP_CONDITION_MESSAGE_MAX];
    char error[OP_CONDITION_MESSAGE_MAX]; /* The end of a pod that would explain a failure of the job. */
    bool is_error_final;                  /* No restart can help that pod, so later crashes do not replace its error. */
    char failure[OP_CONDITION_MESSAGE_MAX]; /* The last end of a learner that was its own fault or its node's. */
};

struct op_for_edit {                     /* Reset when a pool's template changes. */
    uint64_t digest;                     /* As op_wanted.edit; 0: unknown. */
    char halt[OP_CONDITION_MESSAGE_MAX]; /* The message for a pool whose template has failed; empty: none has. */
    enum op_edit_work work;              /* That of the templates which are not proven. */
    bool is_pending;       /* An earlier template has trained, and this one has yet to reach all learners. */
    struct op_errors last; /* Also reset with the attempt. */
};

struct op_job_record {
    struct op_for_job job;
    struct op_for_attempt attempt;
    struct op_for_edit edit;
};

/* Earlier and later operators read these keys. Those of the second table are in the member "proven". */
extern const struct dl_record_field op_job_record_table, op_job_record_proven_table;

void op_job_record_on_edit(struct op_job_record *record, uint64_t digest, bool has_trained);
void op_job_record_on_plan(struct op_job_record *record, const struct op_wanted *wanted, const struct op_plan *plan);
/* Says which template trained the model of a job that ends now. NULL: the one in its spec. */
const char *op_job_record_provenance(const struct op_job_record *record);
void op_job_record_reopen(struct op_job_record *record, struct op_budget budget, int64_t generation);

/* Keeps learners away from first syncers that cannot hold the model. */
void op_job_record_restrict(const struct op_job_record *record, struct op_wanted *wanted, struct op_progress *progress);

struct op_resumption { /* A job that is over, and its current spec. */
    enum op_job_phase phase;
    struct op_budget budget;
    bool is_edited, is_valid, is_suspended, is_guest;
};
/* Whether that spec asks the job to go on. An edit of a finished job's TTL, say, does not. */
bool op_job_record_resumes(const struct op_job_record *record, const struct op_resumption *job);

#endif
