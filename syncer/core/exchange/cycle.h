/* sy_cycle: the state of one learner's exchange of one fragment, and the only functions that change it.
 *
 *     training --pull--> pulled --push--> pushed --due--> updating --send--> training
 *
 * A learner gets one update for each merged push: the newest version at the time of sending. Once an update is due,
 * pushes on older bases are turned away (`min_base`), so the learner can rely on the update containing its push.
 * In the basic exchange a pull ends with its round, so those learners never enter `pulled`. */
#ifndef DL_SYNCER_CORE_CYCLE_H
#define DL_SYNCER_CORE_CYCLE_H

#include <stdbool.h>
#include <stdint.h>

enum sy_cycle_state {
    SY_CYCLE_TRAINING,
    SY_CYCLE_PULLED, /* The pull stays valid after its round, so the learner is not asked again. */
    SY_CYCLE_PUSHED,
    SY_CYCLE_UPDATING,
};

/* `version` of sy_cycle_step is what the comment names. */
enum sy_cycle_event {
    SY_CYCLE_ON_HELLO,      /* The learner's version, or 0 if the syncer does not have it. */
    SY_CYCLE_ON_PULL,       /* A pull that outlives its round. */
    SY_CYCLE_ON_DECLINE,    /* PUSH_NONE, or a push that is turned away at its announcement. */
    SY_CYCLE_ON_PUSH,       /* Its base. */
    SY_CYCLE_ON_RETURN,     /* The push is not merged, and the learner keeps that work. */
    SY_CYCLE_ON_REJECT,     /* The learner's work is not wanted. */
    SY_CYCLE_ON_ACCEPT,     /* The push's base. */
    SY_CYCLE_ON_COMMIT,     /* The version that holds the push. */
    SY_CYCLE_ON_DUE,        /* The current version. */
    SY_CYCLE_ON_DUE_NEW,    /* The version that has just been committed. */
    SY_CYCLE_ON_WITHDRAW,   /* The due update is cancelled in favor of the one that was sent. */
    SY_CYCLE_ON_SEND,       /* The version of an exact update. */
    SY_CYCLE_ON_SEND_STEP,  /* The version of a delta that further ones will follow. */
    SY_CYCLE_ON_SEND_LOSSY, /* The version of an update that only approximates it. */
    SY_CYCLE_ON_ASK,        /* Any pull of a round that is not the last. */
    SY_CYCLE_ON_ASK_FINAL,  /* A final pull. */
    SY_CYCLE_ON_FLUSH,      /* The pull for the last work of a learner that leaves. */
    SY_CYCLE_ON_HELD,       /* The version that the learner may take from a peer. */
    SY_CYCLE_ON_FLOOR,      /* The fragment's floor, after a restart or a takeover. */
};

struct sy_cycle {
    enum sy_cycle_state state;
    bool must_reset;         /* The next update discards the learner's local progress. */
    bool awaits_reset;       /* The next commit makes such an update due. */
    bool is_quantized;       /* The learner's copy only approximates `sent_version`. */
    bool is_withdrawn;       /* The update that the shell has queued must not be sent. */
    bool is_announced;       /* `sent_version` is from HELLO, which also names versions that are not applied yet. */
    bool is_catching_up;     /* The next delta is due when the learner reports `sent_version`. */
    bool has_final_pull;     /* The learner knows that further steps on this fragment will not be merged. */
    bool is_flushed;         /* The learner is leaving, and has been pulled for its last work. */
    uint64_t floor;          /* The fragment's version when this process first met the member. */
    uint64_t min_base;       /* The learner holds this version or a later one, or an update to it is due. */
    uint64_t pushed_base;    /* The base of its last push; 0 if it has discarded that version. */
    uint64_t merged_base;    /* The base of its last merged push; 0: none was merged. */
    uint64_t merged_into;    /* The version that holds that push. */
    uint64_t sent_version;   /* The last update that began to be sent. */
    uint64_t last_quantized; /* The learner's copy of any later version is exact. */
    uint64_t mirrored;       /* What this process was last sent from a mirror, which may have served another one. */
    uint64_t from_peer;      /* It may hold a peer's exact copy of this version, whatever it was sent. */
};

struct sy_cycle_hello {
    uint64_t held, current; /* The learner's version, and the fragment's. */
    bool is_quantized;      /* Some of the learner's fragments only approximate their versions. */
};

void sy_cycle_init(struct sy_cycle *cycle, bool must_reset);
void sy_cycle_hello(struct sy_cycle *cycle, struct sy_cycle_hello hello); /* Includes SY_CYCLE_ON_HELLO. */
void sy_cycle_step(struct sy_cycle *cycle, enum sy_cycle_event event, uint64_t version);

/* Whether the learner's version is known to contain all of its merged pushes. */
static inline bool sy_cycle_may_push(const struct sy_cycle *cycle)
{
    return cycle->sent_version > 0 && cycle->sent_version >= cycle->floor && cycle->sent_version >= cycle->merged_into;
}

#endif
