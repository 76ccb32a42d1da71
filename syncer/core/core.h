/* sy_core: what a syncer shard decides. Membership, rounds, quorum, grace window, weights, pacing, warm-up, completion.
 *
 * README.md in this folder says where each decision is made.
 *
 * Pure: it is given an event and the time, and queues actions; it opens no socket, reads no clock, starts
 * no thread and, once made, allocates nothing. The same code runs behind the server, in replay and in
 * simulation. Owned by one thread.
 *
 * How a round goes (docs/protocol.md, "A round"): idle -> pulling (PULL sent to every live learner) -> quorum reached,
 * grace window -> closed (MERGE queued) -> sy_core_on_committed -> idle again, BROADCAST queued. Rounds of different
 * fragments overlap freely; one fragment has at most one round under way.
 *
 * The shell's duty: after every sy_core_on_* / sy_core_tick call, take actions with sy_core_next_action until none is
 * left; call sy_core_tick no later than sy_core_next_deadline. */
#ifndef DL_SYNCER_CORE_H
#define DL_SYNCER_CORE_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/tensor/layout.h"
#include "common/wire/relay.h"
#include "common/wire/wire.h"
#include "syncer/core/data/ledger.h"
#include "syncer/core/exchange/load.h"
#include "syncer/core/exchange/tuner.h"
#include "syncer/core/loss/divergence.h"
#include "syncer/core/trust/guard.h"
#include "syncer/merge/momentum.h"

struct sy_core; /* Opaque. */

#define SY_STREAM_KEPT_MAX 16 /* Deltas of one fragment. */

enum sy_phase {
    SY_WAITING_FOR_LEARNERS, /* No version of some fragment yet, and nobody to seed it. */
    SY_SEEDING,              /* The first state is on its way from one learner. */
    SY_WARMUP,               /* Interval warm-up. */
    SY_TRAINING,
    SY_WAITING_FOR_QUORUM, /* Fewer live learners than the quorum: rounds wait, learners train on. */
    SY_FINISHING,          /* Budget reached: every fragment is merged once more. */
    SY_ENDED,              /* Stop was sent; see sy_core_stop_result. */
};
const char *sy_phase_name(enum sy_phase phase); /* "WaitingForLearners", ... */

enum sy_leave { SY_LEAVE_GOODBYE, SY_LEAVE_PREEMPTED, SY_LEAVE_LOST, SY_LEAVE_SUPERSEDED, SY_LEAVE_PROTOCOL };

/* One learner's part in a merge; participants are in ascending learner id. */
struct sy_participant {
    uint32_t member;
    uint32_t learner;
    uint64_t admission;
    uint64_t round; /* The round that the push names; an earlier one if it was late. */
    struct dl_push_facts facts;
    double weight;
    double trimmed;          /* Share of the push's length that is not merged; 0: all of it is. */
    double norm;             /* Length of the push, as the shell measured it. */
    uint64_t merged_tokens;  /* The part of facts.tokens that reaches the model, as the tape shows it. */
    uint64_t counted_tokens; /* What the merge adds to the fragment's count (budget/count.h). */
    bool is_overwritten;     /* Its learner has applied a later version since. */
    uint64_t sum;            /* Equal for pushes that came as one sum; 0: it came by itself. */
};

enum sy_action_type {
    SY_ACT_PULL, /* Send `pull` to `member`. */
    /* Send `result` to `member`, if it is connected. Accepted comes when the round closes. Anything else, but for
     * duplicate and a carried push, means that the buffer of this member's push of that round and fragment can go. */
    SY_ACT_RESULT,
    SY_ACT_MERGE,      /* Merge `round` of `fragment` with sy_core_participants, commit, then sy_core_on_committed. */
    SY_ACT_SEED_STORE, /* `member`'s seed push of `fragment` becomes version 1: commit, then sy_core_on_committed. */
    /* Send the current version of `fragment` to every member, learners and evaluators, but for those from whom
     * it is held back (sy_core_holds_back). A first state is broadcast once all fragments of the shard are
     * stored, never in part. */
    SY_ACT_BROADCAST,
    SY_ACT_SEND,  /* Send the current version of `fragment` to `member` (it joined, or came back). */
    SY_ACT_STOP,  /* Send `stop` to `member`. */
    SY_ACT_PEERS, /* Send `peers` to `member`. */
    /* Close `member`'s connection: silent too long, or superseded. `text` says why. The member has left already; its
     * slot is given to nobody else before the next event. */
    SY_ACT_DISCONNECT,
    SY_ACT_MARKER, /* Send `marker` to `member`, before any version that it has not been promised yet. */
    /* The shard's part of checkpoint `version` (an id): sy_core_cut_version of every fragment. It is to be durable
     * before a later version is. */
    SY_ACT_CUT,
    SY_ACT_CUT_LEARNER, /* The part of `member` in it: `marker`. */
    SY_ACT_CUT_CLOSED,  /* Every channel is: nothing that was on its way when the cut was made is still to come. */
    /* Something of the ledger of the data has to become durable: sy_core_ledger_changes, and once it is,
     * sy_core_on_ledger_durable. Durable in the order of these actions and of MERGEs; a MERGE's transaction counts what
     * its participants have seen: all of an incarnation's leases below `lease`, and `cursor` of it. */
    SY_ACT_LEDGER,
    SY_ACT_LEASE, /* Send `lease` to `member`. */
    SY_ACT_NOTE,  /* Something for the log: `text` (key=value), level warn when `warn`. */
};

struct sy_action {
    enum sy_action_type type;
    uint32_t member;
    uint32_t fragment;
    uint64_t round;
    uint64_t version; /* MERGE: the version that the merge will make. */
    union {
        struct dl_wire_pull pull;
        struct dl_wire_result result;
        struct dl_wire_stop stop;
        struct dl_wire_lease lease;
        struct dl_wire_peers peers;
        struct dl_wire_marker marker;
    } as;
    bool warn;
    const char *kind; /* NOTE: the same address for all that say the same of others. Learners can cause many of some. */
    char text[DL_WIRE_TEXT_MAX];
};

/* A replacement syncer continues from a learner's weights (syncer/failover/election.h). All zero: this is none. */
struct sy_core_takeover {
    uint64_t first_version; /* The version that those weights get. */
    uint64_t seeder_nonce;  /* The elected learner. If it does not come, another one that has weights will do. */
    int64_t away_ns;        /* The age of the totals that will be restored. */
};

struct sy_core_config {
    const struct dl_spec *spec; /* Borrowed for the core's life. */
    uint32_t shard;             /* Holds the fragments p with p mod shards == shard. */
    uint64_t epoch;             /* Incarnation of this syncer process. */
    const char *site;           /* The zone that it runs in. Empty: unknown. NULL: there are no zones. */
    bool was_rolled_back;       /* A rollback or a restore has discarded training that learners may still hold. */
    /* Chooses the elements that directions are sketched by, where none was restored: random, and told to nobody. */
    uint64_t seed;
    /* In a job of three learners or more, the first state waits so long for a second learner: the first one may have
     * brought other tensors, and nothing can be changed once it is stored. */
    int64_t first_state_ns;
    uint32_t term; /* The shard's fencing token. */
    struct sy_core_takeover takeover;
};

/* A core with no versions, no members. `members_max` = learners.max + some evaluators, from the spec. */
DL_MUST_CHECK enum dl_rc sy_core_new(const struct sy_core_config *config, struct sy_core **out, struct dl_err *err);
void sy_core_free(struct sy_core *core);

/* Says what is exchanged, and how much memory all mirrors (common/tensor/mirror.h) together may take. The layout may
 * have fewer fragments than the spec, but once a member has joined not fewer than the last one. */
void sy_core_set_layout(struct sy_core *core, const struct dl_layout *layout, uint64_t mirror_bytes_max);

struct sy_core_totals { /* Counters over the whole job. */
    uint64_t next_round, next_admission;
    uint64_t rounds_merged;
    uint64_t tokens;                                 /* As sy_core_view.tokens_held. */
    uint64_t tokens_surplus;                         /* The part of them that the other shards are not known to hold. */
    uint64_t tokens_trained;                         /* 0: unknown. */
    uint64_t tokens_merged;                          /* Summed over the shard's fragments. */
    bool has_fragment_tokens;                        /* Otherwise every fragment is taken to hold `tokens`. */
    uint64_t fragment_tokens[DL_SPEC_FRAGMENTS_MAX]; /* What is merged of each count, in the order of the shard's. */
    uint64_t step, joins, refusals;
    uint32_t warmup_steps;         /* As measured; 0: not measured. */
    uint64_t busy_ns, possible_ns; /* Goodput: their ratio, over the times at which a syncer was there. */
    int64_t away_ns;               /* To restore: how long ago they were saved. Learners have trained on since. */
    uint64_t leaves[5];            /* By enum sy_leave. */
    uint64_t verdicts[DL_VERDICT_COUNT];
    double job_steps;    /* See steps.h. */
    enum dl_stage stage; /* As decided (stage.h). */
    bool evaluated;
    struct dl_wire_evaluation first_evaluation, last_evaluation;
    struct sy_divergence divergence;
};
void sy_core_get_totals(const struct sy_core *core, struct sy_core_totals *out);

struct sy_core_incarnation { /* A learner process and how much of it is in the totals. */
    uint32_t learner;
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
    uint64_t born, admission; /* Its first admission, its latest. */
    uint64_t step, tokens, pushes_merged;
    bool has_left; /* Said goodbye. */
};
/* Describes the member in a slot. False: there is none, or it is no learner. */
bool sy_core_incarnation(const struct sy_core *core, uint32_t member, struct sy_core_incarnation *out);

/* After a restart, before any event: the inner steps of interval warm-up that the job began with (dl_warmup_steps
 * of then: a budget that was raised since begins no second one), the last committed version and round of a
 * fragment, the totals as of the last commit, and the incarnations that they count (more than there are slots are
 * dropped: give the newest first). */
void sy_core_restore_warmup(struct sy_core *core, uint32_t steps);
/* The same of dl_step_tokens, in which the learners' schedules count. */
void sy_core_restore_step_tokens(struct sy_core *core, uint64_t tokens);
/* After restoring, before any event: lets a new job with a custom trainer measure the length of its warm-up. */
void sy_core_measure_warmup(struct sy_core *core);

/* A member reports the digest of its first batches. */
void sy_core_on_batches(struct sy_core *core, uint32_t m, uint64_t digest);
void sy_core_restore_fragment(struct sy_core *core, uint32_t fragment, uint64_t version, uint64_t round);
void sy_core_restore_totals(struct sy_core *core, const struct sy_core_totals *totals);
void sy_core_restore_incarnation(struct sy_core *core, const struct sy_core_incarnation *from);
/* Interval warm-up was over before the restart. It may have ended early, so its steps do not tell. */
void sy_core_restore_warm(struct sy_core *core);
/* The number that the job was scaled to, where that was not learners.replicas. */
void sy_core_restore_scale(struct sy_core *core, uint32_t learners);
void sy_core_restore_cut(struct sy_core *core, uint64_t id);
/* What pushes of a fragment were like, and (SY_GUARD_LEARNERS) what is known of learners: to be stored with each
 * version, given back before any event. False: not ours. */
size_t sy_core_guard_save(const struct sy_core *core, uint32_t fragment, uint8_t *out); /* See sy_guard_save. */
bool sy_core_restore_guard(struct sy_core *core, uint32_t fragment, const uint8_t *bytes, size_t size);
uint64_t sy_core_seed(const struct sy_core *core); /* The seed of directions. */

/* Shard 0 only, after the incarnations: the ledger of the data as it is durable (ledger.h). DL_ECORRUPT, DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc sy_core_restore_ledger(struct sy_core *core, const struct sy_ledger_state *state,
                                                struct dl_err *err);
/* See sy_ledger_export. */
bool sy_core_export_ledger(const struct sy_core *core, struct sy_ledger_state *out);

/* --- events
 * ------------------------------------------------------------------------------------------------------------- A
 * member is a slot for one connected incarnation; its number stays the same while it is connected. */

/* A HELLO whose token, tensors and shape the shell has checked. On DL_OK `*member` and `*welcome` are filled (all but
 * the layout fields) and SENDs are queued for what it lacks; on DL_EDENIED `*refuse` says why. A known (uid, nonce)
 * that is still connected elsewhere takes over its old slot: then the shell closes the connection that the returned
 * slot had (no DISCONNECT comes), and what was on its way there is gone. A newer incarnation of the same learner id
 * supersedes the older, which gets a DISCONNECT and is refused from then on. */
DL_MUST_CHECK enum dl_rc sy_core_on_hello(struct sy_core *core, int64_t now_ns, const struct dl_wire_hello *hello,
                                          uint32_t *member, struct dl_wire_welcome *welcome,
                                          struct dl_wire_refuse *refuse);
void sy_core_on_leave(struct sy_core *core, int64_t now_ns, uint32_t member, enum sy_leave why);
/* Any frame at all was received: the member is alive. */
void sy_core_on_heard(struct sy_core *core, int64_t now_ns, uint32_t member);
void sy_core_on_meta(struct sy_core *core, int64_t now_ns, uint32_t member, const struct dl_wire_meta *meta);

void sy_core_on_heartbeat(struct sy_core *core, int64_t now_ns, uint32_t member,
                          const struct dl_wire_heartbeat *heartbeat);
/* Whether a member is the job's main learner now. */
enum dl_main sy_core_main(const struct sy_core *core, uint32_t member);
/* Data of a push or an update of `fragment` have moved. The job's last rounds wait while that goes on. */
void sy_core_on_progress(struct sy_core *core, int64_t now_ns, uint32_t member, uint32_t fragment);

/* Whether a push that is no first state may have this codec. */
bool sy_core_accepts_codec(const struct sy_core *core, uint32_t member, enum dl_codec codec);
/* Whether a late push waits for the fragment's next round, so that its memory must stay. */
bool sy_core_carries_push(const struct sy_core *core, uint32_t member, uint32_t fragment, uint64_t round);
/* A push announces itself. DL_VERDICT_ACCEPTED: receive its `bytes` (the encoded size was checked against
 * `expected_bytes`), then call on_push_received. Anything else: a RESULT is queued, skip its chunks. */
enum dl_verdict sy_core_on_push(struct sy_core *core, int64_t now_ns, uint32_t member, const struct dl_wire_push *push,
                                uint64_t expected_bytes);
/* All bytes are there. `intact` false: a checksum failed. */
struct sy_measured {
    double norm;       /* Length of the push; not finite when any element is not. */
    uint64_t elements; /* How many parameters the fragment has; 0: unknown. */
    double spread;     /* For a sum: `norm`, which is its typical push's, over its own. See sy_candidate. */
    bool is_no_start;  /* A first state that cannot be the job's. */
    const struct sy_direction
        *direction; /* Taken with sy_core_seed; stays until the push's memory goes. NULL: unknown. */
};
void sy_core_on_push_received(struct sy_core *core, int64_t now_ns, uint32_t member, uint64_t round, uint32_t fragment,
                              bool intact, struct sy_measured measured);
enum sy_download { /* What the shell reports of each update, so that a site's copies can be counted (sharing.h). */
                   SY_DOWNLOAD_SENT,     /* Its data go to this learner alone. */
                   SY_DOWNLOAD_SUPPLIED, /* A relay is sent data on this learner's connection. */
                   SY_DOWNLOAD_RELAYED,  /* A relay has delivered it. */
                   SY_DOWNLOAD_RELAYED_SHORT_OF_MEMORY,
};
void sy_core_on_download(struct sy_core *core, uint32_t member, enum sy_download what);

/* A site's relay may send the weighted mean of several pushes for each of them (common/wire/relay.h). Such a sum is
 * merged for all of them or for none. In the second case those that are not at fault get DL_VERDICT_ABORTED. */
bool sy_core_may_sum(const struct sy_core *core, uint32_t member);
struct sy_summand {
    uint32_t member;
    uint64_t round;
    int64_t held_ns; /* How long its data waited at the relay. */
};
struct sy_sum {
    uint32_t fragment, count;
    struct sy_summand summands[DL_SUMMANDS_MAX]; /* Different members. */
};
/* As sy_core_on_push_received. */
void sy_core_on_sum_received(struct sy_core *core, int64_t now_ns, const struct sy_sum *sum, bool intact,
                             struct sy_measured measured);
void sy_core_on_sum_lost(struct sy_core *core, int64_t now_ns, const struct sy_sum *sum);
/* The shell cannot take a push that was just accepted: it has no memory for it. The member is told. */
void sy_core_on_push_dropped(struct sy_core *core, int64_t now_ns, uint32_t member, uint64_t round, uint32_t fragment);
/* A PUSH_NONE came. */
void sy_core_on_push_none(struct sy_core *core, int64_t now_ns, uint32_t member, const struct dl_wire_push_none *none);

/* A LEASE_REQUEST came. */
void sy_core_on_lease_request(struct sy_core *core, int64_t now_ns, uint32_t member,
                              const struct dl_wire_lease_request *request);
/* What has changed in the ledger since the last call; pointers are valid until the next event. */
void sy_core_ledger_changes(struct sy_core *core, struct sy_ledger_changes *changes);
void sy_core_on_ledger_durable(struct sy_core *core, int64_t now_ns, uint64_t serial);

/* The codec in which a MERGE is to quantize its step (syncer/merge/stream.h); DL_CODEC_NONE: it is exact. */
enum dl_codec sy_core_delta_codec(const struct sy_core *core, uint32_t fragment);
/* Call before sy_core_on_committed if the version was made of a delta. After that call, the shell keeps the deltas of
 * the newest sy_core_deltas_kept versions of each fragment. */
void sy_core_on_delta(struct sy_core *core, uint32_t fragment, enum dl_codec codec);
uint32_t sy_core_deltas_kept(const struct sy_core *core, uint32_t fragment);
/* Call before sy_core_on_committed with the norms that the merge has measured. */
void sy_core_on_squares(struct sy_core *core, uint32_t fragment, struct sy_squares squares);
/* Names the newest checkpoint of at most sy_core_view.good_tokens, for the message of a model that has gone bad. */
#define SY_CORE_CHECKPOINT_MAX 32
/* `id` is empty if there is none, and NULL if there may be one in a bucket that has not been listed yet. */
void sy_core_set_good_checkpoint(struct sy_core *core, const char *id);
/* Measurements of the syncer's own disk and CPU (load.h). */
void sy_core_on_write(struct sy_core *core, uint64_t bytes, int64_t ns);
void sy_core_on_cpu(struct sy_core *core, struct sy_cpu_use use);
/* A MERGE or SEED_STORE is done and durable. `merge_ns` how long the merge took, `commit_ns` the commit. */
void sy_core_on_committed(struct sy_core *core, int64_t now_ns, uint32_t fragment, int64_t merge_ns, int64_t commit_ns);
/* The commit could not be made (disk full): the round stays merged in memory and the shell will try again; nothing is
 * told to learners meanwhile. Shown as a condition. */
void sy_core_on_commit_delayed(struct sy_core *core, int64_t now_ns, uint32_t fragment, const char *reason);
void sy_core_on_evaluation(struct sy_core *core, int64_t now_ns, uint32_t member,
                           const struct dl_wire_evaluation *evaluation);
/* A joiner's HELD: `same` when version and content hash are those of the fragment's current version. The shell answers
 * it with those. Queues a SEND when they are not, or when a peer that had it has failed. */
void sy_core_on_held(struct sy_core *core, int64_t now_ns, uint32_t member, uint32_t fragment, bool same);
/* Whether a BROADCAST skips `member` (SY_NO_MEMBER: nobody): a joiner that has yet to say what a peer could give it, or
 * an adaptive learner that is due no update. */
bool sy_core_holds_back(const struct sy_core *core, uint32_t member, uint32_t fragment);
/* Whether the version that is being committed may be sent to `member`, except for its last chunk. */
bool sy_core_may_send_early(const struct sy_core *core, uint32_t member, uint32_t fragment);
/* Call just before an UPDATE is sent. `update` describes the whole version, and gets the flags, codec and base for this
 * member; the caller then sets its size. `mirrored` is the version in the member's mirror, or 0. Returns false when
 * the update is no longer wanted. With DL_UPDATE_EXACT it is the kept delta of `update->version`,
 * which may be older. Queues no actions. */
bool sy_core_plan_update(struct sy_core *core, int64_t now_ns, uint32_t member, uint64_t mirrored,
                         struct dl_wire_update *update);
/* For how long the work of a learner that is cut off is still wanted. */
int64_t sy_core_outage_ns(const struct sy_core *core, uint32_t member);
/* Whether the shell is to keep a mirror of the member's base copy. */
bool sy_core_has_mirror(const struct sy_core *core, uint32_t member);
void sy_core_on_recovered(struct sy_core *core, int64_t now_ns, uint32_t member,
                          const struct dl_wire_recovered *recovered);
/* Call before a learner's HELLO. A remote learner exchanges state only with those of its site, and while it trains it
 * counts as a wanted learner for the quorum. */
void sy_core_set_remote(struct sy_core *core, uint32_t learner, bool is_remote);
/* Whether the job exempts its owner's learners from the guard's direction check, and those that the owner vouches for.
 * Call sy_core_set_vouched before a remote learner's HELLO, and when it changes. */
bool sy_core_takes_vouches(const struct sy_core *core);
void sy_core_set_vouched(struct sy_core *core, uint32_t learner, bool is_vouched);
/* Whether a member's pushes have lately kept disagreeing with the others', and what happens to such pushes. */
enum sy_dissent { SY_DISSENT_NONE, SY_DISSENT_MERGED, SY_DISSENT_REFUSED };
enum sy_dissent sy_core_dissent(const struct sy_core *core, uint32_t member);
/* Where the job's shards and learners run from now on (billing.h). */
struct dl_zones;
void sy_core_on_zones(struct sy_core *core, int64_t now_ns, const struct dl_zones *zones);
bool sy_core_is_job_billed(const struct sy_core *core); /* Some shard's traffic crosses zones or sites. */
/* Fills `text`, if it is empty and the guard's limits have long held a learner back. */
void sy_core_limit_warning(const struct sy_core *core, char *text, size_t size);
/* So many learners are wanted from now on (at most learners.max): a quorum in percent follows, as does goodput. */
void sy_core_on_scale(struct sy_core *core, int64_t now_ns, uint32_t learners);
/* Ask everyone to stop: SUCCEEDED and REQUESTED merge once more first (bounded by
 * sync.finishSeconds), FAILED at once. */
void sy_core_on_stop_request(struct sy_core *core, int64_t now_ns, enum dl_stop_result result, const char *text);
/* Call once for each CUT of an automatic checkpoint. Whether this shard's weights hold the same span of work as the
 * other shards' parts of it. Just after an outage they do not. */
bool sy_core_joins_checkpoint(struct sy_core *core);
/* Tells how many tokens another shard has counted. This one fails if it has missed many of them. */
void sy_core_set_job_tokens(struct sy_core *core, uint64_t tokens);
/* After the end: whether somebody may still come for the last versions, as a learner that was lost shortly before. */
bool sy_core_awaits_late(const struct sy_core *core, int64_t now_ns);
/* A checkpoint is wanted (or another shard has begun one): false when there was this cut, or a later one, already. */
bool sy_core_on_cut(struct sy_core *core, int64_t now_ns, uint64_t id);
void sy_core_on_marker(struct sy_core *core, int64_t now_ns, uint32_t member, const struct dl_wire_marker *marker);
uint64_t sy_core_cut_version(const struct sy_core *core, uint32_t fragment);
/* Whether what comes from `member` now was on its way when the cut was made. */
bool sy_core_is_channel_open(const struct sy_core *core, uint32_t member);
/* This process is to end while the job goes on: no round is opened any more, one with its quorum is closed at once,
 * others are given up. Done when sy_core_is_drained: what was merging is durable. Not undone. */
void sy_core_on_drain(struct sy_core *core, int64_t now_ns);
bool sy_core_is_drained(const struct sy_core *core);
void sy_core_tick(struct sy_core *core, int64_t now_ns);
int64_t sy_core_next_deadline(const struct sy_core *core); /* INT64_MAX: none. */

/* --- actions and views -------------------------------------------------------------------------------------------- */

/* Takes the oldest action; false when there is none. */
bool sy_core_next_action(struct sy_core *core, struct sy_action *action);
/* Participants of a fragment's closed round, from its MERGE until sy_core_on_committed. */
uint32_t sy_core_participants(const struct sy_core *core, uint32_t fragment, const struct sy_participant **out);

struct sy_member_view {
    bool connected;
    enum dl_role role;
    uint32_t learner;
    uint64_t admission;
    char uid[DL_WIRE_UID_MAX];
    bool is_billed;          /* Its traffic crosses zones or sites. */
    const char *pool, *site; /* As it says; empty: it does not. Borrowed until the next event. */
    uint64_t step, tokens;
    float loss;
    bool is_loss_infinite;
    double step_seconds; /* Running estimate of one inner step. */
    double tokens_per_second;
    int64_t heard_ns; /* When it was last heard. */
    uint64_t pushes_merged;
    uint32_t refused;         /* Pushes in a row that were refused for what was in them, */
    uint64_t refused_total;   /* all of them, */
    uint8_t refused_as;       /* and the last one's enum dl_verdict. */
    bool trains;              /* It holds all fragments of the shard: it has begun to train. */
    double agreement;         /* Mean cosine between its pushes and those of the others; 0: not known yet. */
    uint64_t versions_behind; /* Most over the shard's fragments. */
    uint64_t waited_ns;
    bool serves;                         /* Its state, to joiners. */
    int32_t recovered_from;              /* The learner whose state it took over when it joined; -1: none. */
    struct dl_handover handover;         /* As it has confirmed it. */
    bool holds_state, lacks_state;       /* See peers_state.h. */
    bool is_paused;                      /* It takes no steps, whether it has declared that or not. */
    uint64_t tokens_merged, tokens_lost; /* Means over the fragments. The rest of `tokens` is still pending. */
    double weight_share;                 /* Its share of the weight in recent merges; NaN: there were none. */
    double up_bytes_per_second, down_bytes_per_second, rtt_seconds; /* 0: unknown. */
    double needed_bytes_per_second; /* The bandwidth that would carry sync.interval; 0: unknown. */
    bool link_too_slow;             /* Its link cannot carry the job. */
    enum dl_codec codec, down_codec;
    uint32_t interval; /* Steps between two of its exchanges of a fragment. */
};
/* Slots 0 .. sy_core_members()-1; false for one that was never used. Left members stay readable until reused. */
uint32_t sy_core_members(const struct sy_core *core);
bool sy_core_member(const struct sy_core *core, uint32_t member, struct sy_member_view *view);

struct sy_fragment_view {
    uint64_t version, round; /* Current version and the round that made it. */
    bool round_open;
    uint64_t open_round;
    uint32_t have, need, asked; /* Pushes received, quorum, learners pulled. */
    double grace_seconds;       /* How long the last round that was closed had waited for more than its quorum. */
};
bool sy_core_fragment(const struct sy_core *core, uint32_t fragment, struct sy_fragment_view *view);

struct sy_round_times { /* Running means, seconds. */
    double wait, transfer, grace, merge, commit, total;
};
struct sy_core_view {
    enum sy_phase phase;
    char message[DL_WIRE_TEXT_MAX];       /* For people: "0/1 learners". */
    char warning[DL_WIRE_TEXT_MAX];       /* What is wrong although the job goes on; empty: nothing. */
    char model_warning[DL_WIRE_TEXT_MAX]; /* What is wrong with the training, whatever `warning` says. */
    bool has_stopped;                     /* The warning says that no learner moves this shard's fragments. */
    const char *degraded;                 /* DL_DEGRADED_* if the warning means that training is lost; else NULL. */
    enum dl_stop_result stop_result;      /* In SY_ENDED. */
    uint32_t connected, wanted;           /* Learners. */
    bool is_warm;                         /* Interval warm-up is over. */
    uint32_t quorum_have, quorum_need;
    uint64_t step;          /* The job's steps (steps.h), or `furthest_step` if that is larger. */
    uint64_t job_steps;     /* The job's steps that are merged. */
    uint64_t furthest_step; /* The largest t_m that any learner has reached. */
    bool has_stage;         /* The merge rule tells pretraining from fine-tuning, */
    enum dl_stage stage;    /* and this is in force. */
    bool is_stage_ambiguous;
    uint64_t rounds_merged;
    uint64_t tokens;          /* The job's count (budget/count.h). It falls when work is lost. */
    struct dl_wire_lead lead; /* This shard's count beside it, for the learners. */
    bool awaits_shard;        /* Another shard is away, or has yet to merge the work of its outage. */
    uint64_t tokens_held;     /* This shard's count for checkpoints and for the verdicts on them. */
    uint64_t tokens_trained;  /* By all incarnations, as far as it is believed, including lost work. */
    uint64_t tokens_merged;   /* Carried by merged pushes, averaged over the shard's fragments. */
    uint64_t tokens_lost;     /* Overwritten, rejected or gone with their process; averaged likewise. */
    struct sy_tuning tuning;  /* The settings in force. */
    double goodput;           /* Learner time spent computing / (larger of learners.replicas and connected, x time). */
    double computed_seconds, possible_seconds; /* What goodput is the ratio of. */
    /* Shares of the learners' time in which steps were held up: until others had come as far, and for merges. */
    double waiting_others, waiting_merges;
    double waited_others_seconds, waited_merges_seconds; /* The same as counters, which begin with this process. */
    double reported_seconds; /* The learners' time of which these tell, and `computed_seconds`: it grows with them. */
    bool has_diverged;       /* See divergence.h. */
    uint64_t proven_tokens;  /* The same. */
    bool is_spoiled;         /* The model has diverged or gives NaN, so no checkpoint of it is good. */
    uint64_t good_tokens;    /* If the model goes bad, a checkpoint with at most so many is the one to go back to. */
    char roll_back_to[SY_CORE_CHECKPOINT_MAX]; /* That checkpoint's id, if the warning advises it; else empty. */
    float loss;                                /* Mean over learners of their last losses, token-weighted. */
    bool evaluated;
    struct dl_wire_evaluation first_evaluation, last_evaluation;
    uint64_t verdicts[DL_VERDICT_COUNT];
    uint64_t joins, leaves[5]; /* By enum sy_leave. */
    uint64_t refusals, recoveries;
    struct sy_round_times times;
    double grace_seconds; /* Last computed window. */
    struct {              /* The job's data, positions; shard 0. `counted` includes merges that are being committed. */
        uint64_t positions, counted, leased, queued;
    } data;
};
void sy_core_view(const struct sy_core *core, int64_t now_ns, struct sy_core_view *view);
bool sy_core_is_degraded(const struct sy_core_view *view, const char *reason); /* `reason` is a DL_DEGRADED_*. */

/* The fragment indices this shard holds: p = shard, shard + shards, ... */
uint32_t sy_core_fragment_count(const struct sy_core *core);

/* For tests and simulation: checks every invariant; NULL when all hold, else the text of the one that does not. */
const char *sy_core_check(const struct sy_core *core);

#endif
