/* sy_roster: membership. It knows who is connected, gives each process a slot, and derives the quorum.
 *
 * A slot belongs to an incarnation (uid, nonce) and outlives its connection, so a learner that returns finds its
 * counters. When no slot is free, the one that has been unused for longest is taken. */
#ifndef DL_SYNCER_CORE_ROSTER_H
#define DL_SYNCER_CORE_ROSTER_H

#include "common/zones.h"
#include "syncer/core/shard.h"

#define SY_CORE_EVALUATORS_MAX 16
#define SY_CORE_SLOTS_SPARE 32
#define SY_STEPS_MAX (UINT64_C(1) << 40) /* Ten thousand a second for three years. */

struct sy_member {
    bool used, connected;
    bool trained;    /* It holds a version of every fragment. */
    bool is_leaving; /* It has announced its end, and pushes its last work or has done so (flush.h). */
    enum dl_role role;
    uint32_t learner;
    uint32_t features; /* DL_FEATURE_* in use on its connection. */
    enum sy_leave left_why;
    int64_t heard_ns, left_ns;
    uint64_t admission, born; /* Its latest and its first admission. The first tells which incarnation is newer. */
    uint64_t nonce, incarnation;
    uint64_t rival_nonce; /* The process that last wanted its place, */
    int64_t rival_ns;     /* and since when. */
    char uid[DL_WIRE_UID_MAX];
    char pool[DL_SPEC_NAME_MAX], site[DL_SPEC_NAME_MAX]; /* As it reports them. */
    bool lacks_site;                                     /* It has reported none, so `site` is its zone. */
};

struct sy_roster {
    const struct sy_shard *shard;
    const struct sy_guard *guard;
    struct sy_member *members;
    uint32_t end; /* No slot from here on has ever been used. */
    uint32_t learners_max;
    uint32_t connected, evaluators; /* Connected learners and evaluators. */
    uint32_t wanted;                /* learners.replicas, or the number that the job was scaled to. */
    uint32_t quorum;
    bool is_remote[DL_SPEC_LEARNERS_MAX];       /* By learner id: it joined by invitation. */
    bool is_vouched[DL_SPEC_LEARNERS_MAX];      /* By learner id: the owner has vouched for its site. */
    bool had_remote, had_evaluator, was_joined; /* In the life of this process. */
    uint64_t final_main; /* The first admission of the main learner that was told of the end; 0: none yet. */
    uint64_t next_admission;
    struct dl_zones zones;
    uint64_t joins, leaves[5], refusals;
};

struct sy_place { /* Where an accepted HELLO goes. */
    uint32_t slot, learner;
    uint32_t replaced; /* The connected member that gives way, which may be `slot` itself; or SY_NO_MEMBER. */
    bool is_known;     /* The slot is already this incarnation's. */
};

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

static inline bool sy_knows_tails(const struct sy_member *member)
{
    return (member->features & DL_FEATURE_TAILS) != 0;
}

/* The owner's learners and those vouched for are trusted. With sync.trust full all are, and with open none. */
static inline bool sy_is_trusted(const struct sy_roster *roster, uint32_t learner)
{
    enum dl_trust trust = roster->shard->spec->sync.trust;
    return trust == DL_TRUST_FULL ||
           (trust == DL_TRUST_KNOWN && (!roster->is_remote[learner] || roster->is_vouched[learner]));
}

/* Whether the guard rejected the learner's last push. */
static inline bool sy_is_rejected(const struct sy_roster *roster, const struct sy_member *member)
{
    return roster->guard->learners[member->learner].refused > 0;
}

/* placement.c: finds the place for a HELLO, or refuses it with DL_EDENIED. A slot with `pushes_held` is not reused. */
DL_MUST_CHECK enum dl_rc sy_roster_place(struct sy_roster *roster, const struct dl_wire_hello *hello,
                                         const uint32_t *pushes_held, struct sy_place *place,
                                         struct dl_wire_refuse *refuse);
void sy_roster_assign(struct sy_roster *roster, const struct sy_place *place, const struct dl_wire_hello *hello);
/* Gives an unused slot to a stored incarnation. SY_NO_MEMBER: there is none. */
uint32_t sy_roster_restore(struct sy_roster *roster, const struct sy_core_incarnation *from);
void sy_roster_connect(struct sy_roster *roster, uint32_t m, const struct dl_wire_hello *hello);
void sy_roster_disconnect(struct sy_roster *roster, uint32_t m); /* The same process connects again at once. */
void sy_roster_leave(struct sy_roster *roster, uint32_t m, enum sy_leave why);
void sy_roster_heard(struct sy_roster *roster, uint32_t m);
void sy_roster_set_trained(struct sy_roster *roster, uint32_t m, bool trained);
void sy_roster_set_leaving(struct sy_roster *roster, uint32_t m); /* Ignored without the features for a flush. */
void sy_roster_set_remote(struct sy_roster *roster, uint32_t learner, bool is_remote);
void sy_roster_set_zones(struct sy_roster *roster, const struct dl_zones *zones);
void sy_roster_want(struct sy_roster *roster, uint32_t learners);
/* Remote learners that train count as wanted ones. Returns whether that has changed the quorum. */
bool sy_roster_count_remote(struct sy_roster *roster);

/* The main learner is the one that has been connected for longest, so it changes only when that one leaves. */
enum dl_main sy_roster_main(const struct sy_roster *roster, uint32_t m);
/* The same for a STOP. A main learner that is told of the end has no successor. */
enum dl_main sy_roster_final_main(struct sy_roster *roster, uint32_t m);

/* Whether another incarnation of the same learner id was first admitted later. */
bool sy_roster_is_superseded(const struct sy_roster *roster, uint32_t m);
bool sy_roster_may_return(const struct sy_roster *roster, uint32_t m); /* It was lost, and nobody has replaced it. */
bool sy_roster_learner_may_return(const struct sy_roster *roster);
uint32_t sy_roster_training(const struct sy_roster *roster);
uint32_t sy_roster_adaptive(const struct sy_roster *roster); /* Those of them that use the adaptive exchange. */
uint32_t sy_roster_capacity(const struct sy_roster *roster); /* For goodput: wanted or connected learners. */
bool sy_roster_any_accepted(const struct sy_roster *roster); /* Somebody trains whose last push was not rejected. */
/* The pushes that a round needs: the quorum, or fewer if those who could complete it are rejected. */
uint32_t sy_roster_need(const struct sy_roster *roster);

#endif
