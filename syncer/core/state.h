/* The composition of sy_core. The modules that it includes own their state and know nothing of the whole. The files
 * that include this header coordinate them; README.md gives the order of all. */
#ifndef DL_SYNCER_CORE_STATE_H
#define DL_SYNCER_CORE_STATE_H

#include "syncer/core/budget/stall.h"
#include "syncer/core/data/batches.h"
#include "syncer/core/data/leases.h"
#include "syncer/core/loss/losses.h"
#include "syncer/core/members/ballot.h"
#include "syncer/core/members/holds.h"
#include "syncer/core/members/peers.h"
#include "syncer/core/rounds/cut.h"
#include "syncer/core/rounds/stage.h"
#include "syncer/core/rounds/steps.h"
#include "syncer/core/rounds/warmup.h"
#include "syncer/core/trust/idleness.h"

struct sy_influence { /* Running means; see influence.h. */
    double weight_share;
    double kept; /* The share of its pushes' effect that the guard leaves, over so many `pushes`. */
    uint32_t pushes;
    uint32_t fresh_pushes; /* The first pushes of a fresh optimizer, which `kept` leaves out. */
    bool is_held_back, is_logged;
    bool is_absent; /* It did not train at the last merge. */
};

struct sy_conduct { /* How a member's pushes have fared. */
    struct sy_influence influence;
    uint64_t refused;
    uint8_t refused_as;                           /* The enum dl_verdict of the last refusal. */
    uint8_t dissents;                             /* Consecutive pushes that failed the direction check; saturates. */
    uint8_t dissent_shown;                        /* The warning lasts for so many more pushes. */
    uint32_t final_pushes[DL_SPEC_FRAGMENTS_MAX]; /* Since the job began to finish. */
    bool joined_untrained;                        /* Its process had made no step at a HELLO to this process. */
};

struct sy_seed {                                 /* See seed.c. */
    uint32_t member;                             /* The source of the initial weights, or SY_NO_MEMBER. */
    uint64_t generation;                         /* Counts the seeders. */
    uint64_t generations[DL_SPEC_FRAGMENTS_MAX]; /* The one that made each version or is storing it; 0: none. */
    uint64_t elected_nonce;                      /* In a takeover. */
    uint32_t last_member;
    uint64_t last_born, last_admission;
    int64_t progress_ns;
    bool is_refused;  /* What the seeder sent last was of no use, */
    bool is_wrong;    /* because it cannot be the job's initial weights. */
    int64_t wait_ns;  /* How long the weights wait for a second learner, */
    int64_t since_ns; /* and since when; 0: nobody was asked yet. */
};

struct sy_outage {                            /* See outage.h. */
    int64_t merged_ns;                        /* When this process last closed a round; 0: never. */
    int64_t behind_ns;                        /* When it heard, before any round, that other shards are far ahead. */
    bool is_unmerged[DL_SPEC_FRAGMENTS_MAX];  /* The fragment has had no round since the last outage. */
    uint64_t ended_in[DL_SPEC_FRAGMENTS_MAX]; /* The version that has brought the work of an outage; 0: none. */
    uint64_t missed_tokens; /* What this shard lacked of the others' tokens in the last checkpoint that it joined. */
    uint64_t refused_tokens, refused_round; /* The same for one that it has refused since, and its rounds then. */
};

struct sy_finish {      /* See finish.c. */
    bool awaits_return; /* The budget was spent before anybody joined this process. */
    int64_t begun_ns, soft_ns, hard_ns, ended_ns;
    enum { SY_WAIT_NOT_BEGUN, SY_WAIT_RUNNING, SY_WAIT_OVER } survivors; /* The one wait for those of an outage. */
};

struct sy_core {
    uint64_t epoch;
    uint32_t term;
    bool was_rolled_back;
    bool has_estimated_count; /* The restored state had no count by fragment. */
    uint64_t step_tokens;     /* Tokens of one step of all learners, as the job began. */
    void *memory;             /* Holds all arrays. */

    struct sy_queue queue;
    struct sy_shard shard;
    struct sy_guard guard;
    struct sy_roster roster;
    struct sy_reports reports;
    struct sy_links links;
    struct sy_idleness idleness;
    struct sy_rounds rounds;
    struct sy_exchange exchange;
    struct sy_peers peers;
    struct sy_holds holds;
    struct sy_claims claims;
    struct sy_other_shards others;
    struct sy_count count;
    struct sy_stall stall;
    struct sy_leases leases;
    struct sy_losses losses;
    struct sy_batches batches;
    struct sy_steps steps;
    struct sy_stage stage;
    struct sy_pace pace;
    struct sy_warmup warmup;
    struct sy_cut cut;
    struct sy_admission admission;

    struct sy_conduct *conduct;      /* By member. */
    struct sy_candidate *candidates; /* The pushes of a round that closes; after sy_judge those that passed. */
    uint32_t candidate_count;
    uint32_t weighed_rounds; /* The rounds that the members' weight shares cover. */
    double present_share;    /* The sum of the shares of those that are not absent. */
    uint32_t unheard_merges; /* Since the losses of a sync were last judged. */
    struct sy_seed seed;
    struct sy_outage outage;
    struct sy_finish finish;
};

/* Moves to another phase, and logs it. */
static inline void sy_enter_phase(struct sy_core *core, enum sy_phase to)
{
    if (core->shard.phase != to) {
        sy_queue_note(&core->queue, false, "phase from=%s to=%s learners=%u need=%u", sy_phase_name(core->shard.phase),
                      sy_phase_name(to), core->roster.connected, core->roster.quorum);
        sy_phase_move(&core->shard, to);
    }
}

#endif
