/* sy_reports: what learners report at their step boundaries: versions, progress, speed, loss and time use.
 *
 * Everything here is as the learner says it; claims.h decides how much of the progress counts. The counters of an
 * incarnation only grow and only their growth is added up, so a repeat or a reconnect counts nothing twice. */
#ifndef DL_SYNCER_CORE_REPORTS_H
#define DL_SYNCER_CORE_REPORTS_H

#include "syncer/core/members/roster.h"

#define SY_SPEED_STEPS_MIN 8u /* Steps before a learner's speed is compared with the others'. */

struct sy_copy { /* A learner's base copy of one fragment. */
    uint64_t version;
    uint64_t newest; /* The highest existing version that it has reported. */
    uint32_t steps;  /* Taken since it applied `version`. */
};

struct sy_rate_mark {
    uint64_t tokens, step, waited_ns;
    int64_t at_ns; /* Negative: none yet. */
};

struct sy_report {
    uint64_t step, tokens;
    uint64_t step_tokens; /* Per step, in its last report. */
    float loss;
    bool is_loss_infinite; /* The newest was not finite. NaN means none, so learners send infinity for that too. */
    int64_t boundary_ns;   /* When it last reported or pushed. */
    int64_t moved_ns;      /* When it last showed a further step or a newer version, or that it waits for a pull. */

    double step_seconds;  /* Negative: unknown. */
    double speed_seconds; /* The same over `speed_steps` steps, which is steadier. */
    uint32_t speed_steps;
    double tokens_per_second;
    struct sy_rate_mark rate_from, rate_next; /* The window of that estimate. */
    bool rate_settled;                        /* The window no longer includes the first steps. */

    bool busy_known; /* False until the first report of a learner that trained before this process met it. */
    uint64_t busy_ns, waited_ns, waited_pull_ns;
    int64_t reported_ns; /* Its reports cover the time until here; negative: there was none. */
    int64_t joined_ns;
    uint64_t explained_ns; /* How much of the time since `joined_ns` its reports account for. */

    struct sy_copy *copies; /* By local fragment. */
};

struct sy_reports {
    const struct sy_shard *shard;
    const struct sy_roster *roster;
    struct sy_report *members;
    int64_t away_ns; /* How long there was no syncer before this process. */
    bool stepped;    /* Somebody has reported a step. */
    /* Goodput is busy_ns over possible_ns, both over the whole job. The others count from this process's start. */
    uint64_t busy_ns, possible_ns;
    uint64_t waited_ns, waited_pull_ns, reported_ns;
};

/* How waiting in warm-up enters a learner's token rate. One wait serves several steps, so each step bears a share. */
struct sy_wait_share {
    bool applies;
    double step_seconds;
    uint32_t interval; /* Steps between two waits; 0: there are none. */
};

void sy_reports_assign(struct sy_reports *reports, uint32_t m, uint64_t step);
void sy_reports_restore(struct sy_reports *reports, uint32_t m, const struct sy_core_incarnation *from);
void sy_reports_connect(struct sy_reports *reports, uint32_t m);
/* Takes the versions of a HELLO. Returns whether it has all fragments. */
bool sy_reports_hello_copies(struct sy_reports *reports, uint32_t m, const struct dl_wire_hello *hello);
/* Takes one fragment of a META. Returns whether the version is newer than any that the learner had. */
bool sy_reports_copy(struct sy_reports *reports, uint32_t m, uint32_t local, const struct dl_wire_fragment *copy);
void sy_reports_age_copies(struct sy_reports *reports, uint32_t m, uint64_t step); /* Adds the steps up to `step`. */
bool sy_reports_holds_all(const struct sy_reports *reports, uint32_t m);
void sy_reports_boundary(struct sy_reports *reports, uint32_t m);
void sy_reports_moved(struct sy_reports *reports, uint32_t m);

/* The parts of a META with a new step, in this order. The first returns whether the step time is the first one. */
bool sy_reports_step_time(struct sy_reports *reports, uint32_t m, uint64_t step_ns);
void sy_reports_token_rate(struct sy_reports *reports, uint32_t m, const struct dl_wire_meta *meta,
                           struct sy_wait_share share);
void sy_reports_step(struct sy_reports *reports, uint32_t m, const struct dl_wire_meta *meta);
/* The parts of every META. */
void sy_reports_time_use(struct sy_reports *reports, uint32_t m, const struct dl_wire_meta *meta);
void sy_reports_progress(struct sy_reports *reports, uint32_t m, uint64_t step, uint64_t tokens);

/* possible_ns as it will be at `now_ns`, which sy_reports_advance then stores. */
uint64_t sy_reports_possible_ns(const struct sy_reports *reports, int64_t now_ns);
void sy_reports_advance(struct sy_reports *reports, int64_t now_ns);
/* The longest that a learner can have computed and waited since it joined, allowing for a late report. */
uint64_t sy_reports_lifetime_ns(const struct sy_reports *reports, uint32_t m);
double sy_reports_tokens_per_second(const struct sy_reports *reports, uint32_t m); /* Falls while it stands still. */

/* medians.c: lower medians over the learners, so that no minority decides. 0: unknown. */
double sy_typical_step_seconds(const struct sy_reports *reports);
double sy_typical_speed_seconds(const struct sy_reports *reports);
double sy_typical_step_tokens(const struct sy_reports *reports);
double sy_typical_loss(const struct sy_reports *reports); /* NaN: unknown. */
/* The step time of the K-th fastest learner, which sets the pace. */
double sy_pace_step_seconds(const struct sy_reports *reports);
/* The mean of the last losses, weighted by tokens and without outliers. NaN: unknown. */
float sy_mean_loss(const struct sy_reports *reports);

#endif
