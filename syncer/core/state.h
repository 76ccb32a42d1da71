/* The inside of sy_core, shared by its parts; included by nothing else. Pure.
 *
 *     core.c     life, restore, tick, deadlines, what happens after every event
 *     members.c  slots, HELLO, leaving, liveness
 *     meta.c     what learners report at their boundaries; claims.c how much of it counts
 *     pacing.c   when a round is due; interval warm-up is in warmup.c
 *     rounds.c   a round's life from its pulls to its commit; grace.c its window
 *     pushes.c   verdicts; rules.c the pure rules behind them
 *     late.c     pushes that miss their round        updates.c  who gets which version
 *     links.c    measurements of links; tuner.c the settings that follow from them
 *     work.c     merged and lost tokens              delivery.c the exact final model over slow links
 *     judge.c    what one push may do to the model; guard.c the measures behind it
 *     leases.c   whose data counts; ledger.c the record of it
 *     seed.c     the first state        finish.c  the end        drain.c  this process ends, the job does not
 *     totals.c   counters, saved and restored        cut.c  checkpoints
 *     peers.c    whom a joiner may take its state from
 *     trouble.c  what is wrong although the training goes on; stall.c a job that no longer merges
 *     admission.c  whose tensors, frozen weights and data are the job's
 *     actions.c  the queue              view.c    what is shown      check.c  invariants
 *
 * Fragments of this shard are addressed by their local index i; fragment shard + i * shards of the job. */
#ifndef DL_SYNCER_CORE_STATE_H
#define DL_SYNCER_CORE_STATE_H

#include <math.h>

#include "common/wire/meter.h"
#include "syncer/core/admission.h"
#include "syncer/core/core.h"
#include "syncer/core/guard.h"
#include "syncer/core/stall.h"
#include "syncer/merge/median.h"

#define SY_CORE_EVALUATORS_MAX 16
#define SY_CORE_SLOTS_SPARE 32 /* Slots for incarnations that left, beside one a learner. */
#define SY_CORE_NOTES_MAX 64   /* Notes waiting in the queue; more are counted and dropped. */
#define SY_CORE_TOKENS_PER_STEP_MAX (UINT64_C(1) << 40)
#define SY_STEPS_MAX (UINT64_C(1) << 40) /* Ten thousand a second for three years. */
#define SY_NS 1000000000.0
#define SY_SPEED_STEPS 32u    /* Steps over which learners' speeds are compared, */
#define SY_SPEED_STEPS_MIN 8u /* and the fewest. */
#define SY_WARM_COSTS 5       /* Syncs of warm-up by which their cost is judged. */

enum sy_part_state {
    SY_PART_NONE,
    SY_PART_ASKED,     /* Pulled; at its next boundary it answers. */
    SY_PART_ANNOUNCED, /* PUSH came, its chunks are on their way. */
    SY_PART_RECEIVED,
    SY_PART_DECLINED,       /* PUSH_NONE */
    SY_PART_REFUSED,        /* Its push was, by checksum, values or norm. */
    SY_PART_LATE_ANNOUNCED, /* As ANNOUNCED and RECEIVED, but waiting for the next round to open. */
    SY_PART_LATE_RECEIVED,
};

/* Whether a fragment is held back from a joiner, which may get it from a peer. */
enum sy_hold {
    SY_HOLD_NONE,
    SY_HOLD_UNTOLD,  /* It has yet to say whether a peer has the current version. New ones are not sent either. */
    SY_HOLD_CLAIMED, /* One has; the joiner is fetching it. */
};

/* One member and one fragment. */
struct sy_part {
    uint64_t version; /* As the learner reported it last, with the steps since. */
    uint32_t steps;
    uint64_t newest; /* The newest version that it has reported. */
    bool merged;     /* Some push of this incarnation was merged; the highest base of those: */
    uint64_t merged_base, merged_tokens;
    /* In the fragment's round. */
    enum sy_part_state state;
    uint64_t admission; /* At the push: a reconnect changes the member's. */
    struct dl_push_facts push;
    uint64_t offered_step;  /* t_m when its push was announced: one that missed a round is of an earlier step. */
    uint64_t answered_step; /* t_m when it declined or was refused. */
    uint32_t missed;        /* Rounds in a row for which it was asked, and no push on their own base came in time. */
    double norm;
    const struct sy_direction *direction; /* The shell's, as long as it holds the push. */
    bool judged;                          /* It came short of a quorum once: its agreement is known already. */
    double trimmed, weight; /* As judged: the share of its length that is not merged, and what it counts. */
    int64_t announced_ns;
    enum sy_hold hold;
    uint64_t push_round, sent_ns, bytes;      /* From the PUSH. */
    uint64_t merged_into, last_merged_tokens; /* The version that holds its last merged push, and that push's tokens. */
    uint64_t retired_tokens;                  /* Tokens that the learner no longer holds as pending: merged or lost. */
    /* The adaptive exchange; see updates.c. */
    uint64_t floor;          /* The fragment's version when this process first met the member. */
    uint64_t min_base;       /* The learner holds this version or a later one, or an update to it is due. */
    uint64_t sent_version;   /* The last update that began to be sent. */
    uint64_t pushed_base;    /* Base of its last push; 0 if it has discarded that version. */
    uint64_t last_quantized; /* The learner's copy of any later version is exact. */
    uint32_t final_pushes;   /* Pushes since the job began to finish. */
    bool has_final_pull;     /* The learner knows that further steps on this fragment will not be merged. */
    bool owes_push;          /* A pull is unanswered. It stays valid after its round. */
    bool was_carried;        /* Its push in the open round was announced before the round opened. */
    bool must_reset;         /* Its push was rejected, so the next update discards the local progress. */
    bool is_quantized;       /* The learner's copy only approximates `sent_version`. */
    bool is_cancelled;       /* The update that the shell has queued is not to be sent. */
};

struct sy_rate_mark {
    uint64_t tokens, step, waited_ns;
    int64_t at_ns; /* < 0: none yet */
};

struct sy_member {
    bool used, connected;
    enum dl_role role;
    uint32_t learner;
    uint64_t admission, born; /* The latest, and that of the first HELLO: it says who is newer. */
    char uid[DL_WIRE_UID_MAX];
    char pool[DL_SPEC_NAME_MAX], site[DL_SPEC_NAME_MAX]; /* As it says. */
    uint64_t nonce, incarnation;
    uint8_t step_scale;              /* As its last push said. */
    uint32_t features;               /* DL_FEATURE_* in use on its connection. */
    uint64_t rival_nonce;            /* Who wanted its place last, */
    int64_t rival_ns;                /* and since when. */
    char serve[DL_WIRE_ADDRESS_MAX]; /* Where it serves its state; empty: nowhere. */
    char serve_fingerprint[DL_FINGERPRINT_BYTES];
    bool recovered; /* It took over the state of learner `recovered_from`. */
    uint32_t recovered_from;
    enum sy_leave left_why;
    int64_t heard_ns, left_ns, meta_ns;
    int64_t moved_ns; /* When its reports last showed a further step or a newer version, or that it waits for a PULL. */
    bool trained;     /* Holds a version of every fragment: it trains, and counts. */
    uint64_t step, claimed_tokens; /* As it says, */
    uint64_t counted_step, tokens; /* and as far as that counts; see claims.c. */
    float loss;
    uint64_t busy_ns, waited_ns, waited_pull_ns;
    int64_t reported_ns; /* Until when its reports cover the time; < 0: there was none, it was joining. */
    int64_t joined_ns;   /* When the process joined first, */
    uint64_t said_ns;    /* and how much of the time since then it has explained. */
    bool awaits_pull;    /* It stands at its boundary until it is pulled: no round may wait for it to come further. */
    bool busy_known;     /* What it had computed before this core knew it does not count as ours. */
    double step_seconds; /* < 0: unknown */
    double transfer_seconds; /* From a push's announcement to its last byte; < 0: unknown. */
    double speed_seconds;    /* The same as step_seconds over more steps, for comparing learners; < 0: too few. */
    uint32_t speed_steps;
    double tokens_per_second;
    struct sy_rate_mark rate_from, rate_next; /* The window of that estimate. */
    bool rate_settled;                        /* It no longer begins with the first steps. */
    bool disbelieved;                         /* It claimed far more than could be true; said once. */
    bool was_stinted;                         /* It got less data than it asked for; said once. */
    uint64_t step_tokens;                     /* Tokens of its last steps, for weighing its loss. */

    uint64_t batches_digest;   /* Digest of its first batches; 0: not reported. */
    uint32_t repeated_learner; /* Who reported the same digest before, if repeats_batches. */
    bool repeats_batches;

    uint64_t pushes_merged;
    uint64_t refused_total;  /* Pushes that the guard refused, */
    uint8_t refused_as;      /* the last one as this enum dl_verdict. */
    bool missed_warmup;      /* Neither reported nor pushed between the last two openings of warm-up rounds. */
    uint32_t warm_steps;     /* Steps that the last warm-up rounds let it take until the next; 0: it runs on its own. */
    uint64_t warm_waited_ns; /* `waited_ns` when they were opened; */
    bool warm_waited_known;  /* it trained then. */
    double warm_wait;        /* Seconds that it waited from one such opening to the next; < 0: unknown. */
    bool marker_awaited;     /* The cut waits for its marker; see cut.c. */
    int64_t credit;          /* Inner steps advanced beyond what opened rounds have used up; see pacing.c. */
    uint32_t holder;         /* Its number as a holder of leases; SY_NO_HOLDER: none. */
    uint64_t delivery;       /* The admission in which it was promised the exact final versions. */
    uint64_t offline_tokens; /* Trained without a connection. */
    uint64_t undone_tokens;  /* The part of `tokens` that it trained before a rollback. */
    int64_t link_warning_ns; /* When the log may warn about its link again. */
    struct dl_meter up;
    struct sy_link link; /* The measurements that `plan` is based on. */
    struct sy_link_plan plan;
    struct sy_part *parts;
};

enum sy_claim_kind { SY_CLAIM_TOKENS, SY_CLAIM_STEPS, SY_CLAIM_KINDS };

struct sy_account { /* What was believed of a learner id, over all its processes: `counted` since `since_ns`. */
    bool is_open;
    int64_t since_ns;
    uint64_t counted[SY_CLAIM_KINDS];
    int64_t counted_ns; /* When `counted` last grew. */
    double earned;      /* Tokens that merged pushes have vouched for while it had at most one peer. */
    /* Mean of 1 / weight over so many of its last merged pushes, at most WEIGHED_MAX. */
    uint32_t weighed;
    double lightness;
    bool is_told_of; /* It was said that the learner counts as less fast than it is. */
};

enum sy_round_state {
    SY_ROUND_IDLE,
    SY_ROUND_PULLING, /* Below quorum. */
    SY_ROUND_GRACE,
    SY_ROUND_MERGING, /* Until sy_core_on_committed. */
    SY_ROUND_SEEDING, /* Pulled from the seeder. */
    SY_ROUND_SEEDED,  /* The seed is here, but has to wait for others to be stored first. */
    SY_ROUND_STORING,
    SY_ROUND_STATES
};

struct sy_round { /* A fragment and its round. */
    enum sy_round_state state;
    uint64_t version, made_round;
    uint64_t cut_version;     /* In the last checkpoint's cut. */
    uint64_t floor;           /* Bases below it may have been merged before a restart. */
    uint64_t seed_generation; /* The seeding that made the version or is storing it; 0: none since the start. */
    uint64_t number;          /* Number of the round under way, or of the last one. */
    uint64_t order;           /* Grows with every opening; the smallest is due next. */
    uint32_t have, outstanding, asked, need;
    bool warmup, final, final_done, delayed;
    bool flushed; /* A round has opened since the job began to finish. */
    bool has_buffers;
    int64_t opened_ns, quorum_ns, closed_ns, committed_ns;
    int64_t pushed_ns; /* When its first push was announced; INT64_MAX: none was. */
    /* GRACE: its end. PULLING: when the round is given up. SEEDING: when to ask again. INT64_MAX: never. */
    int64_t deadline_ns;
    int64_t soften_ns;   /* Warm-up: when K is enough. */
    double first_norm;   /* Length of the fragment's first values, or that of a fresh model where it is more. */
    double pace_seconds; /* Step time of the learner that set the pace when the round was opened. */
    bool awaits_apply;   /* Nobody has reported the newest version yet. */
    uint32_t participant_count;
    struct sy_participant *participants; /* learners.max */
};

struct sy_queued {   /* An action without its texts. */
    uint8_t type;    /* enum sy_action_type */
    uint8_t verdict; /* RESULT: enum dl_verdict */
    uint8_t why;     /* DISCONNECT: enum sy_leave */
    uint8_t flags;   /* PULL; RESULT: whether the push is carried. */
    uint8_t codec;   /* PULL */
    uint32_t member, fragment;
    uint32_t pull_within_steps, update_within_steps, wait_ms; /* PULL */
    uint64_t round, version; /* LEASE: lease and first; pull_within_steps is its count, flags whether it is revoked. */
    uint64_t tokens;         /* CUT_LEARNER; PULL: min_base. */
};

struct sy_note {
    bool warn;
    const char *kind;
    char text[DL_WIRE_TEXT_MAX];
};

/* How a loss has developed. */
struct sy_trend {
    bool is_known, diverges;
    double best, last;
};

struct sy_core {
    const struct dl_spec *spec;
    uint32_t shard;
    uint64_t epoch;
    bool was_rolled_back;
    int64_t now_ns;     /* Time of the latest event. */
    int64_t settled_ns; /* The time when all that was due had been seen to. */
    bool started;
    int64_t started_ns;

    uint32_t slots, learners_max;
    bool is_remote[DL_SPEC_LEARNERS_MAX]; /* By learner id: it joined by invitation. */
    bool had_remote;
    struct sy_member *members;
    struct sy_part *parts;
    uint32_t connected, evaluators; /* Learners, evaluators. */
    bool had_evaluator;             /* One has been connected since this process began. */
    uint64_t next_admission;

    uint32_t fragments;
    struct sy_round *rounds;
    struct sy_participant *participants;
    uint64_t next_round, orders;
    struct sy_ledger ledger; /* Empty but on shard 0. */
    bool ledger_queued;      /* A LEDGER action waits. */
    uint64_t ledger_awaited; /* Serial number of the change that is being written; 0: none is. */
    double *scratch;         /* slots */
    struct sy_guard guard;
    struct sy_admission admission;
    struct sy_stall stall;
    struct sy_account accounts[DL_SPEC_LEARNERS_MAX];
    double usual_rate[SY_CLAIM_KINDS];    /* One learner's a second, as last known; 0: not yet. */
    int64_t away_ns;                      /* How long there was no syncer before this process. */
    struct sy_trend validation, training; /* trouble.c */
    uint64_t training_merges;
    double training_mean;
    struct sy_candidate *candidates; /* slots: the pushes of a round that closes, */
    uint32_t candidate_count;        /* those that were not refused. */

    uint32_t wanted;      /* Learners: learners.replicas, or as many as the job was scaled to since. */
    uint32_t quorum;      /* K */
    uint64_t pace_index;  /* Rounds opened by pace, modulo fragments. */
    uint64_t step_tokens; /* Tokens of one step of all learners, as the job began. */

    bool warm_measures;           /* The length of warm-up is provisional. */
    uint32_t warm_measured_steps; /* 0: not measured. */

    struct sy_tuning tuning;
    bool has_matrices;  /* Momentum on a model without any, whose pushes are never orthogonalized, would overshoot. */
    uint8_t step_scale; /* See sy_core_step_scale; 0: not known yet. */
    struct sy_workload work;
    struct sy_link *links; /* learners.max each: the tuner's input and output. */
    struct sy_link_plan *plans;
    uint64_t mirrors_max;
    int64_t retune_ns; /* When the tuner runs next. */
    struct dl_warmup warmup;
    bool warm_done;
    bool warm_binds; /* Some learner was told to stand at a boundary until the next PULL. */
    bool warm_costs_too_much;
    uint32_t warm_interval;                   /* As of the last opening; 0: none yet. */
    int64_t warm_opened_ns, warm_released_ns; /* When the last warm-up rounds were opened, committed. */
    double warm_costs[SY_WARM_COSTS];         /* Seconds that the last syncs have held everybody up. */
    uint64_t warm_costs_made;

    uint64_t cut; /* The last checkpoint's; 0: none. */
    uint32_t markers_awaited;

    uint32_t seeder;
    uint64_t seed_generation;
    uint32_t last_seeder;
    uint64_t last_seeder_born;
    uint64_t seeder_admission; /* Admission of the last seeder; the next one follows it. */
    int64_t seed_progress_ns;
    bool seed_refused;      /* What the seeder sent last was of no use, */
    bool seed_is_wrong;     /* since it cannot be the job's first state. */
    int64_t first_state_ns; /* How long it waits for a second learner, */
    int64_t seeding_ns;     /* and since when; 0: nobody was asked yet. */

    enum sy_phase phase;
    bool finishing;
    bool was_joined, awaits_return; /* In the life of this process; see finish.c. */
    bool draining;                  /* Nothing new begins; see drain.c. */
    enum dl_stop_result stop_result;
    char stop_text[DL_WIRE_TEXT_MAX];
    int64_t finish_begun_ns, finish_soft_ns, finish_hard_ns;
    char delay_text[DL_WIRE_TEXT_MAX];

    uint64_t step;
    uint64_t tokens;
    uint64_t tokens_merged; /* Over all fragments. */
    uint64_t rounds_merged;
    uint64_t busy_ns;
    uint64_t waited_ns,
        waited_pull_ns; /* How long learners waited in the life of this process; the latter for others. */
    uint64_t
        reported_ns; /* The learners' time that their reports cover: what they computed and waited is part of it. */
    uint64_t
        possible_ns; /* What wanted learners, or more that are connected, could have computed since the first step. */
    bool stepped;
    int64_t ended_ns;
    float loss;
    bool evaluated;
    struct dl_wire_evaluation first_evaluation, last_evaluation;
    uint64_t verdicts[DL_VERDICT_COUNT];
    uint64_t pushes, nones; /* All PUSHes; PUSH_NONEs that stood for no PUSH. */
    uint64_t joins, leaves[5], refusals, recoveries;
    /* Running means, seconds; < 0: no sample yet. */
    double wait_mean, transfer_mean, grace_mean, merge_mean, commit_mean, total_mean;
    double store_mean, spread_mean; /* From close to commit; from commit to the first learner that has applied it. */
    double grace_seconds;

    struct sy_queued *queue; /* Ring. */
    size_t queue_capacity, queue_first, queue_count, queue_peak;
    struct sy_note notes[SY_CORE_NOTES_MAX];
    uint32_t note_first, note_count;
    uint64_t notes_dropped;
};

static inline uint32_t sy_fragment_index(const struct sy_core *core, uint32_t local)
{
    return core->shard + local * core->spec->syncer.shards;
}
/* UINT32_MAX: not of this shard. */
static inline uint32_t sy_fragment_local(const struct sy_core *core, uint32_t fragment)
{
    bool ours =
        fragment / core->spec->syncer.shards < core->fragments && fragment % core->spec->syncer.shards == core->shard;
    return ours ? fragment / core->spec->syncer.shards : UINT32_MAX;
}
static inline bool sy_is_learner(const struct sy_member *member)
{
    return member->connected && member->role == DL_ROLE_LEARNER;
}
static inline bool sy_is_training(const struct sy_member *member)
{
    return sy_is_learner(member) && member->trained;
}
static inline bool sy_is_adaptive(const struct sy_member *member)
{
    return (member->features & DL_FEATURE_ADAPTIVE) != 0;
}
static inline bool sy_part_is_late(const struct sy_part *part)
{
    return part->state == SY_PART_LATE_ANNOUNCED || part->state == SY_PART_LATE_RECEIVED;
}
static inline bool sy_part_is_arriving(const struct sy_part *part)
{
    return part->state == SY_PART_ANNOUNCED || part->state == SY_PART_LATE_ANNOUNCED;
}
static inline bool sy_part_has_push(const struct sy_part *part)
{
    return part->state == SY_PART_ANNOUNCED || part->state == SY_PART_RECEIVED || sy_part_is_late(part);
}
/* The interval in force, disregarding warm-up. */
static inline uint32_t sy_steady_interval(const struct sy_core *core)
{
    return core->tuning.interval > core->spec->sync.interval ? core->tuning.interval : core->spec->sync.interval;
}
static inline enum dl_codec sy_round_codec(const struct sy_round *round, enum dl_codec codec)
{
    return round->has_buffers ? sy_buffer_codec(codec) : codec;
}
static inline bool sy_round_is_open(const struct sy_round *round)
{
    return round->state == SY_ROUND_PULLING || round->state == SY_ROUND_GRACE;
}
/* Thirty years at most: seconds are also what learners say, and are added to times. */
static inline int64_t sy_ns(double seconds)
{
    return (int64_t)(fmin(seconds, 1e9) * SY_NS);
}
static inline double sy_seconds(int64_t ns)
{
    return (double)ns / SY_NS;
}
void sy_mean_add(double *mean, double sample); /* Exponential, weight 1/5. */

/* core.c */
void sy_event(struct sy_core *core, int64_t now_ns); /* First in every event: the time. */
uint32_t
sy_could_compute(const struct sy_core *core); /* Learners, for goodput: those wanted, or more that are there. */
void sy_settle(struct sy_core *core);         /* Last: whatever has become possible. */
/* Moves a deadline forward to `at_ns`, unless that has been seen to: it was due when the core settled last. What came
 * due since has not, since a heartbeat moves the time on and settles nothing. */
void sy_consider(const struct sy_core *core, int64_t *deadline_ns, int64_t at_ns);
void sy_phase_move(struct sy_core *core, enum sy_phase to);
bool sy_is_seeded(const struct sy_core *core);

/* actions.c */
size_t sy_queue_capacity(const struct sy_core *core);
void sy_queue(struct sy_core *core, const struct sy_queued *action);
void sy_queue_result(struct sy_core *core, uint32_t member, uint64_t round, uint32_t fragment, enum dl_verdict verdict);
void sy_queue_note(struct sy_core *core, bool warn, const char *fmt, ...) DL_PRINTF(3, 4);

/* members.c */
/* Whether another incarnation of the same learner id was first admitted later. */
bool sy_member_is_superseded(const struct sy_core *core, uint32_t member);
/* Whether it was lost, and not for good: this very incarnation may come back. */
bool sy_member_may_return(const struct sy_core *core, uint32_t member);
/* How long a lost learner keeps its data leases and its mirror, and with them its work. SY_NO_MEMBER is fine. */
int64_t sy_member_outage_ns(const struct sy_core *core, uint32_t member);
void sy_members_expire(struct sy_core *core);
/* How many of the learners that train use the adaptive exchange. */
uint32_t sy_members_adaptive(const struct sy_core *core);
/* Learners that train. */
uint32_t sy_members_training(const struct sy_core *core);

/* meta.c */
/* So long a learner may have computed and waited since it joined. A report may come late. */
uint64_t sy_possible_ns(const struct sy_core *core, const struct sy_member *member);
double sy_step_seconds(struct sy_core *core,
                       bool lower); /* Median over connected learners; `lower` of the middle two. */
/* Median of their `speed_seconds`, the lower of the middle two; 0: not known yet. */
double sy_speed_seconds(struct sy_core *core);
double sy_pace_step_seconds(
    struct sy_core *core); /* Step time of the K-th fastest learner, which sets the pace; 0: unknown. */

/* claims.c */
void sy_claims_start(struct sy_core *core);                                /* The core's clock begins. */
void sy_claims_join(struct sy_core *core, const struct sy_member *member); /* A process that is not known. */
void sy_claims_train(struct sy_core *core,
                     const struct sy_member *member); /* It has every fragment for the first time. */
void sy_count_tokens(struct sy_core *core, struct sy_member *member, uint64_t tokens);
/* Returns the steps that count and did not before. */
uint64_t sy_count_steps(struct sy_core *core, struct sy_member *member, uint64_t step);
uint64_t sy_tokens_believable(const struct sy_core *core, const struct sy_member *member);
/* A push of this learner is merged. */
void sy_claims_merged(struct sy_core *core, const struct sy_member *member, const struct dl_push_facts *facts);
/* What a push weighs beside the usual ones of the others, by its training: sy_claims_sort_weights first, which returns
 * `count` and uses the core's scratch array. */
uint32_t sy_claims_sort_weights(const struct sy_core *core);
double sy_claims_share(const struct sy_core *core, uint32_t count, uint32_t learner, const struct dl_push_facts *facts);
/* How many times as fast as the others a learner is believed to be. */
double sy_claims_speed(const struct sy_core *core, uint32_t learner);

/* pacing.c, warmup.c */
void sy_pace_run(struct sy_core *core);
void sy_pace_advance(struct sy_member *member, uint64_t steps);
void sy_pace_left(struct sy_core *core);
struct sy_limits {
    uint32_t pull_within_steps, update_within_steps, wait_ms;
};
/* How far `member` may run; NULL: somebody who joins. */
struct sy_limits sy_pace_limits(struct sy_core *core, const struct sy_member *member);
bool sy_is_warming(const struct sy_core *core);
bool sy_warm_blocks(const struct sy_core *core);       /* Warm-up is on, and learners wait for its rounds. */
uint32_t sy_warm_target(const struct sy_core *core);   /* The interval that warm-up asks of the tuner. */
uint32_t sy_warm_interval(const struct sy_core *core); /* The one in force. */
/* Seconds a step that the member will wait for syncs, once there are no more of them than their cost allows. */
double sy_warm_wait(struct sy_core *core, const struct sy_member *member);
double sy_warm_sync_seconds(const struct sy_core *core); /* For sy_workload. */
void sy_warm_look(struct sy_core *core);                 /* Whether warm-up is over. */
void sy_warm_run(struct sy_core *core);
bool sy_warm_awaits(struct sy_core *core, uint32_t local);
struct sy_limits sy_warm_limits(struct sy_core *core, const struct sy_member *member);
int64_t sy_warm_stall_ns(struct sy_core *core);
int64_t sy_warm_deadline(const struct sy_core *core);

/* rounds.c, grace.c */
bool sy_round_is_ready(const struct sy_core *core, uint32_t local, uint32_t need);
/* `warm_need`: the quorum of a warm-up round; 0: an ordinary round. */
void sy_round_open(struct sy_core *core, uint32_t local, uint32_t warm_need);
void sy_round_ask(struct sy_core *core, uint32_t local, uint32_t member);
/* Asks `member` in open rounds where it has become able to answer. */
void sy_rounds_ask(struct sy_core *core, uint32_t member);
void sy_rounds_check(struct sy_core *core);
void sy_round_move(struct sy_round *round, enum sy_round_state to);
/* Gives it up: what was received gets `verdict`. */
void sy_round_abandon(struct sy_core *core, uint32_t local, enum dl_verdict verdict);
/* Where nothing more is waited for: a round with its quorum is closed, one without is given up. */
void sy_round_settle(struct sy_core *core, uint32_t local);
/* The part's push gets its verdict and is forgotten. */
void sy_part_decide(struct sy_core *core, uint32_t local, uint32_t member, enum dl_verdict verdict, bool tell,
                    enum sy_part_state state);
double sy_grace_window(struct sy_core *core, const struct sy_round *round);

/* late.c */
void sy_late_carry(struct sy_core *core, uint32_t local, uint32_t member);
/* Resets the parts for a round that opens, and moves the late pushes into it. Returns whether there were any. */
bool sy_late_adopt(struct sy_core *core, uint32_t local);
void sy_late_abandon(struct sy_core *core, uint32_t local); /* No further round will open. */
void sy_late_discount(const struct sy_core *core, uint32_t local, struct sy_participant *who);

/* updates.c */
void sy_update_send(struct sy_core *core, uint32_t local, uint32_t member);
/* Starts the part's cycle from the version that HELLO reported. Returns whether the member needs an update now. */
bool sy_update_on_hello(struct sy_core *core, uint32_t local, struct sy_member *member, bool quantized);
void sy_updates_committed(struct sy_core *core, uint32_t local); /* Chooses who gets the new version. */
void sy_updates_replan(struct sy_core *core, struct sy_member *member);
void sy_updates_finish(struct sy_core *core, uint32_t member); /* Sends the exact final versions that it lacks. */

/* delivery.c */
void sy_delivery_pause(struct sy_core *core, uint32_t local); /* The fragment's last round is over. */
/* Sends the exact model to learners with quantized copies, and returns whether all have it. The job must not count as
 * ended before, because whoever runs it stops its processes soon after that. */
bool sy_delivery_run(struct sy_core *core);
double sy_delivery_seconds_max(const struct sy_core *core, const struct sy_member *member);

/* links.c */
void sy_links_received(struct sy_core *core, struct sy_member *member, const struct sy_part *part);
void sy_links_tune(struct sy_core *core);

/* work.c */
void sy_work_reported(struct sy_part *part, uint64_t tokens, const struct dl_wire_fragment *report);
void sy_work_merged(struct sy_core *core, uint32_t local, const struct sy_participant *who);
uint64_t sy_work_reaching_model(const struct sy_participant *who, uint64_t current_version);
void sy_work_restored(const struct sy_core *core, struct sy_member *member);
void sy_work_of_member(const struct sy_core *core, uint32_t member, struct sy_member_view *view);
uint64_t sy_work_lost(const struct sy_core *core);

/* judge.c */
/* Holds a round's pushes against those before: refuses what is absurd or pulls the other way, bounds the others. */
void sy_judge(struct sy_core *core, uint32_t local);
/* A push was refused before it came to that: the others do not wait for its learner either. */
void sy_judge_refused(struct sy_core *core, uint32_t member, enum dl_verdict verdict);
void sy_judge_merged(struct sy_core *core, uint32_t local); /* What was left of them is merged. */
/* The pushes that a round needs: K, or fewer where those who could give them are refused. */
uint32_t sy_judge_quorum(const struct sy_core *core);
bool sy_judge_any_fine(const struct sy_core *core); /* Somebody trains whose last push was not refused. */

/* batches.c: fills `text` if it is empty and learners repeat batches. */
void sy_batches_warning(const struct sy_core *core, char *text, size_t size);

/* warmup_length.c, and its input from view.c: the median tokens in a learner's step. */
void sy_warm_measure(struct sy_core *core);
double sy_usual_step_tokens(const struct sy_core *core);

/* trouble.c */
void sy_trouble_evaluated(struct sy_core *core, double loss);
void sy_trouble_merged(struct sy_core *core);
/* Empty: all is well. Returns sy_core_view.degraded. */
const char *sy_trouble_text(const struct sy_core *core, char *text, size_t size);
double sy_token_rate(const struct sy_core *core, const struct sy_member *member); /* Tokens a second, as of now. */
double sy_usual_loss(const struct sy_core *core); /* The median of what learners report; NaN: nobody has. */
float sy_mean_loss(const struct sy_core *core);   /* view.c; NaN: nobody has reported one. */

/* rules.c: pure. */

/* leases.c */
void sy_lease_start(struct sy_core *core);
void sy_lease_forget_slot(struct sy_core *core, uint32_t member);
void sy_lease_admit(struct sy_core *core, uint32_t member);
void sy_lease_leave(struct sy_core *core, uint32_t member, enum sy_leave why);
void sy_lease_run(struct sy_core *core);
int64_t sy_lease_deadline(const struct sy_core *core);
enum dl_verdict sy_lease_judge(const struct sy_core *core, uint32_t member, const struct dl_wire_push *push);
void sy_lease_count(struct sy_core *core, const struct sy_participant *who);

/* peers.c */
/* A HELLO's wish for peers: true when its fragments are held back until it has told what they have. */
bool sy_peers_offer(struct sy_core *core, uint32_t member, const struct dl_wire_hello *hello);
void sy_peers_list(const struct sy_core *core, uint32_t asker, struct dl_wire_peers *out);
void sy_peers_broadcast(struct sy_core *core, uint32_t local);

/* cut.c */
void sy_cut_joined(struct sy_core *core, uint32_t member);
void sy_cut_left(struct sy_core *core, uint32_t member);

/* seed.c, finish.c */
void sy_seed_run(struct sy_core *core);
void sy_seed_received(struct sy_core *core, uint32_t local);
void sy_seed_stored(struct sy_core *core, uint32_t local);
void sy_seed_left(struct sy_core *core, uint32_t member);
int64_t sy_seed_deadline(const struct sy_core *core);
void sy_finish_begin(struct sy_core *core, enum dl_stop_result result, const char *text);
void sy_finish_run(struct sy_core *core);

#endif
