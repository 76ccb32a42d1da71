/* What the syncers' statuses say about the run, kept as the view that is displayed and reported. */
#ifndef OP_LOCAL_WATCH_H
#define OP_LOCAL_WATCH_H

#include "cli/supervisor/context.h"
#include "cli/view/outcome_text.h"
#include "cli/view/pace.h"
#include "cli/view/stages.h"
#include "cli/view/tensorboard.h"
#include "cli/view/view.h"

struct op_work {                    /* What one learner id has trained over all its incarnations. */
    uint64_t steps, tokens, merged; /* Sums over incarnations that are gone. */
    double tokens_per_second;       /* As last seen while it trained. */
    bool is_given_up;
    struct dl_learner_status current;
};

struct op_local_watch {
    struct op_view *view;
    struct op_work work[DL_SPEC_LEARNERS_MAX]; /* By learner id. */
    uint64_t earlier_tokens;                   /* Trained before this command began. */
    struct op_pace pace;
    struct op_stages stages;
    struct op_tensorboard board;
    bool has_heard_all_shards;
    int64_t first_step_ns; /* When a learner was first seen to have made a step; 0: not yet. */
    int64_t finishing_ns;  /* When the job was first seen to have ended; 0: it goes on. */
    int64_t end_ns;        /* When the last process was gone; 0: some are left. */

    /* What has become an event already. */
    bool is_lingering; /* Trainers go on after the job. */
    bool is_evaluator_given_up;
    char last_phase[24];
    struct op_status_warnings warnings;
};

DL_MUST_CHECK enum dl_rc op_watch_init(struct op_supervisor *s, struct dl_err *err);
void op_watch_begin(struct op_supervisor *s); /* The run folder is known. */
void op_watch_release(struct op_supervisor *s);

bool op_watch_status(struct op_supervisor *s); /* Takes in the poller's statuses. False: no memory. */
/* Gives the poller the status that an ended syncer has left on disk. False: there is none. */
bool op_watch_read_last_status(struct op_supervisor *s, uint32_t shard);
void op_watch_view(struct op_supervisor *s);
void op_watch_lingering(struct op_supervisor *s);         /* Says who goes on after the job's end. */
void op_watch_final(struct op_supervisor *s);             /* Once all processes are gone. */
double op_watch_mean_rate(const struct op_supervisor *s); /* Tokens per second of this command, once it has ended. */
double op_watch_rate(const struct dl_job_status *status); /* Tokens per second of all connected learners. */

#endif
