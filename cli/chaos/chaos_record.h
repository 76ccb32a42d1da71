/* op_chaos_record: what became of a job while it was disturbed: how soon everything worked again, how much of the time
 * was used, and whether there was a moment in which nobody trained.
 *
 * It is told of each disturbance, and of each status that the syncers give. How soon something is seen depends on how
 * often learners report (sync.heartbeatSeconds). Pure; owned by one thread. */
#ifndef OP_LOCAL_CHAOS_RECORD_H
#define OP_LOCAL_CHAOS_RECORD_H

#include "cli/chaos/chaos.h"
#include "common/status/status.h"

#define OP_CHAOS_RECORDED_MAX 1024 /* Later ones are counted only. */

struct op_disturbance {
    enum op_chaos_type type;
    bool is_of_syncer;
    uint32_t id; /* The learner's, or the syncer's shard. */
    double seconds, lasts_seconds;
    int64_t end_ns;      /* From then on what it struck can recover. */
    double back_seconds; /* From its end until what it struck worked again; < 0: not yet. */
    /* What it struck, as it was at that time, */
    char uid[DL_WIRE_UID_MAX];
    uint64_t admission, round;
    /* and as it was seen first after that: it works again when it is seen to make a step more. */
    bool is_there;
    uint64_t step;
};

struct op_chaos_kind {
    uint32_t count, back;
    double seconds_sum, seconds_max; /* Until it worked again. */
    char left_out[200];              /* Why it cannot be done here; "": it can. */
};

struct op_chaos_times { /* Sums over the job's life, from the syncers' status. */
    double computed, possible, tokens, merged;
};

struct op_chaos_record {
    int64_t begin_ns, end_ns; /* `end_ns` 0: it goes on. */
    struct op_chaos_kind kinds[OP_CHAOS_TYPE_COUNT];
    uint32_t count;
    struct op_disturbance disturbances[OP_CHAOS_RECORDED_MAX];
    bool has_first;
    struct op_chaos_times first, last;
    double still_seconds;     /* Time in which learners stood still on purpose; they count it as work. */
    int64_t stepped_ns;       /* When a step was seen last; 0: not known. */
    double still_seconds_max; /* The longest time without one. */
    uint32_t learners;        /* Wanted. */
    struct dl_validation validation;
    double beside_loss;     /* What an undisturbed run had reached after as many tokens; NaN: not known. */
    double beside_overhead; /* Share of the time in which its learners did not compute; NaN: not known. */
};

void op_chaos_record_begin(struct op_chaos_record *record, int64_t now_ns);

/* A learner or a syncer is being disturbed. `status` is the last one known. */
void op_chaos_record_add(struct op_chaos_record *record, const struct op_chaos_action *action, bool is_of_syncer,
                         uint32_t id, const struct dl_job_status *status, int64_t now_ns);

/* Takes note of a status. Returns a disturbance whose victim is seen to work again, or NULL: call it until then. */
const struct op_disturbance *op_chaos_record_status(struct op_chaos_record *record, const struct dl_job_status *status,
                                                    int64_t now_ns);

/* Whether everything that was struck works again. */
bool op_chaos_record_is_quiet(const struct op_chaos_record *record);

/* Learner time spent computing while it was disturbed, as a share of what the wanted learners had. NaN: not known. */
double op_chaos_goodput(const struct op_chaos_record *record);
/* Share of the time that is lost without failures: in the run beside it, else in this one before, if that was at least
 * as long. NaN: not known. */
double op_chaos_overhead(const struct op_chaos_record *record);

#endif
