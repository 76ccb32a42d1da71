/* op_guest: how a site follows the job that has invited it, called its home. `diloco join` and jobs with
 * spec.invitation share this policy:
 *
 *     The home                          The site's learners
 *     answers                           run, and are replaced
 *     is silent                         run on for sync.joinTimeoutSeconds, but none starts; then they are stopped
 *     was stopped                       likewise, for OP_GUEST_PAUSE_TIMEOUTS
 *     answers again                     start again
 *     refuses the invitation            are stopped
 *     has succeeded or failed           end with that result
 *
 * A silent home may be loading its state or failing over, and the site's learners may have its only weights. The home
 * starts a failover within half of that time (failover.c).
 *
 * The operator neither reads Secrets nor connects to hosts that users name. So a guest's StatefulSet runs diloco-relay
 * in place of a syncer. The relay mounts the invitation and serves the home's /status with one more member, `relay`,
 * which has the public part of the invitation and says whether the home answers. Training traffic bypasses it.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_GUEST_H
#define OP_RECONCILE_GUEST_H

#include "operator/reconcile/conditions.h"

/* In units of sync.timeoutSeconds. No site stops its learners sooner. */
#define OP_GUEST_PAUSE_TIMEOUTS 20

enum op_home_state {
    OP_HOME_UNKNOWN, /* No answer for a short time: learners keep running, but none starts. */
    OP_HOME_CONNECTED,
    OP_HOME_UNREACHABLE, /* No answer for a long time. A suspended home looks the same. */
    OP_HOME_REFUSED,     /* The invitation is expired, revoked or damaged. */
};
const char *op_home_state_name(enum op_home_state state);

struct op_guest {
    enum op_home_state state;
    char error[OP_CONDITION_MESSAGE_MAX];
    char job[DL_SPEC_NAME_MAX]; /* The home's name. */
    char *endpoints, *manifest; /* Owned. NULL: the invitation is not known yet. */
    uint32_t first_learner, learners;
    bool has_ca;
    bool is_stopped;   /* The home's last word was that its owner has stopped it. It can be resumed. */
    int64_t silent_ns; /* For how long it has not answered, while this machine was awake. */
    int64_t followed_ns;
    /* Only in the operator: */
    int64_t patience_ns;      /* For how long learners wait for a silent home; 0: its manifest is not known. */
    int64_t unknown_since_ns; /* Since when the state has been OP_HOME_UNKNOWN; 0: it is not. */
    bool is_overdue;          /* It has been for longer than that. */
};

struct op_home_news { /* The outcome of the latest requests. */
    bool is_heard;    /* All shards have answered. */
    bool is_refused;  /* The invitation is no longer valid. */
    bool is_full;     /* Other machines have the learner ids that this one asked for. */
    int result;       /* enum dl_stop_result; negative: the job goes on. */
    double timeout_seconds, join_timeout_seconds;
    char error[OP_CONDITION_MESSAGE_MAX];
};

/* Call at least every few seconds; longer gaps count as this machine's sleep. Returns the site's result, which is
 * negative unless the home has ended for good. */
int op_guest_follow(struct op_guest *guest, const struct op_home_news *news, int64_t now_ns);

void op_guest_release(struct op_guest *guest);

/* Writes the member `relay` into the object that `out` has open. */
void op_guest_put(const struct op_guest *guest, struct dl_json_out *out);
/* Updates `guest` from a relay's /status. Only an answer from the home ends a pause. */
void op_guest_read(struct op_guest *guest, const cJSON *status);

/* Whether the learners have to stop until the home admits them again. */
bool op_guest_is_paused(const struct op_guest *guest);
/* A relay that is down, or keeps restarting, never reports a long silence. So the operator times OP_HOME_UNKNOWN too,
 * with `own_patience_ns` until it knows the home's. Call before op_guest_restrict. Returns when the hold on the
 * learners ends, or 0 if there is none. */
int64_t op_guest_limit_hold(struct op_guest *guest, int64_t own_patience_ns, int64_t now_ns);
/* Restricts `wanted`, as made from the spec, to what the invitation and the home allow. */
void op_guest_restrict(const struct op_guest *guest, struct op_wanted *wanted);
/* A home answers only briefly after its end, so a site can miss the result. Its learners are told as well, and write
 * the result's name and a line of text to DL_ENV_RESULT_FILE. This sets `progress` from that name, unless the home has
 * given a result itself or was merely stopped. Returns whether it did. */
bool op_guest_take_result(const char *name, struct op_progress *progress);
/* Sets `problem` if the learners are paused. */
void op_guest_problem(const struct op_guest *guest, struct op_problem *problem);

/* Returns the spec that learners read: the home's, with the threads and paths of `own`. The caller frees it. */
DL_MUST_CHECK enum dl_rc op_guest_spec(const struct op_guest *guest, const struct dl_spec *own, struct dl_spec **out,
                                       struct dl_err *err);

#endif
