/* The supervisor under `diloco join`: it runs only learners, leases their ids from a remote job, and follows it. */
#include <inttypes.h>
#include <string.h>
#include <sys/random.h>

#include "common/auth/grants.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "operator/local/supervisor_internal.h"

#define HOLDER_FILE "holder" /* Lets a restart in the same folder take its learner ids back at once. */
#define TOKEN_FILE "tokens/site"
#define CA_FILE "ca.pem"
#define PAGE_BYTES 96
/* Status requests share the link with training. */
#define POLL_NS (4 * DL_NS_PER_SECOND)
#define POLL_BUSY_NS DL_NS_PER_SECOND
#define SUSPEND_TIMEOUTS 20 /* Learners stop after this many sync.timeoutSeconds without the job. */

static const char *page(const struct op_supervisor *s, const char *name, uint32_t learners, char out[PAGE_BYTES])
{
    snprintf(out, PAGE_BYTES, "%s?holder=%" PRIu64 "&learners=%u&first=%u", name, s->guest.holder, learners,
             s->first_id);
    return out;
}

static enum dl_rc unreachable(const struct op_supervisor *s, const char *why, struct dl_err *err)
{
    return dl_err_set(err, DL_ETIMEOUT,
                      "job %s is unreachable at %s (%s): check your firewall and https_proxy, and ask its owner "
                      "whether it is running at that address",
                      s->spec->name, s->options->join->invitation.url, why);
}

/* DL_EGONE: refused. DL_ETIMEOUT: unreachable. */
static enum dl_rc ask(struct op_supervisor *s, const char *path, char **text, struct dl_err *err)
{
    *text = op_poller_fetch(s->poller, 0, path);
    if (*text != NULL) {
        return DL_OK;
    }
    const char *why = op_poller_error(s->poller, 0);
    return op_poller_is_refused(s->poller, 0) ? dl_err_set(err, DL_EGONE, "%s", why) : unreachable(s, why, err);
}

/* --- joining ------------------------------------------------------------------------------------------------------ */

/* Returns whether the folder belongs to an earlier `diloco join`. */
static bool choose_holder(struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    if (s->options->dir != NULL) {
        snprintf(path, sizeof path, "%s/" HOLDER_FILE, s->options->dir);
        s->guest.holder = dl_file_read(path, PAGE_BYTES, &text, &size, &err) == DL_OK ? strtoull(text, NULL, 10) : 0;
    }
    if (s->guest.holder == 0) {
        (void)!getrandom(&s->guest.holder, sizeof s->guest.holder, 0);
    }
    return text != NULL;
}

static enum dl_rc lease_ids(struct op_supervisor *s, struct dl_err *err)
{
    const struct op_join *join = s->options->join;
    char path[PAGE_BYTES];
    DL_AUTO_FREE char *text = NULL;
    if (dl_credential_now() >= join->invitation.expires) {
        return dl_err_set(err, DL_EGONE, DL_INVITATION_EXPIRED);
    }
    enum dl_rc rc = ask(s, page(s, "seats", join->learners, path), &text, err);
    if (rc != DL_OK) {
        return rc;
    }
    unsigned long first = strtoul(text, NULL, 10);
    if (first < DL_GRANT_IDS_FIRST || first > DL_GRANT_IDS_MAX - join->learners) {
        return unreachable(s, "another kind of server answers", err);
    }
    s->first_id = (uint32_t)first;
    op_poller_set_page(s->poller, page(s, "status", join->learners, path));
    return DL_OK;
}

enum dl_rc op_guest_open(struct op_supervisor *s, struct dl_err *err)
{
    const struct dl_invitation *invitation = &s->options->join->invitation;
    char holder[24];
    bool is_again = choose_holder(s);
    snprintf(holder, sizeof holder, "%" PRIu64 "\n", s->guest.holder);
    s->life = (uint32_t)dl_credential_now(); /* Orders the starts of a learner id across machines. */
    enum dl_rc rc = op_poller_new_remote(invitation, &s->poller, err);
    rc = rc == DL_OK ? lease_ids(s, err) : rc;
    s->guest.heard_ns = dl_now_ns();
    if (rc == DL_OK) {
        rc = is_again ? op_rundir_open(s->options->dir, &s->dir, err)
                      : op_rundir_create(s->options->dir, s->spec->name, 0, &s->dir, err);
    }
    rc = rc == DL_OK ? op_rundir_lock(&s->dir, &s->lock_fd, err) : rc;
    rc = rc == DL_OK ? op_rundir_write(&s->dir, HOLDER_FILE, holder, 0666, err) : rc;
    rc = rc == DL_OK ? op_rundir_write(&s->dir, TOKEN_FILE, invitation->token, 0600, err) : rc;
    return rc == DL_OK && invitation->ca != NULL ? op_rundir_write(&s->dir, CA_FILE, invitation->ca, 0666, err) : rc;
}

void op_guest_describe(const struct op_supervisor *s, struct op_environment *environment)
{
    const struct dl_invitation *invitation = &s->options->join->invitation;
    DL_AUTO_FREE char *endpoints = dl_invitation_endpoints(invitation);
    environment->has_failed = environment->has_failed || endpoints == NULL;
    op_environment_set(environment, DL_ENV_ENDPOINTS, "%s", endpoints != NULL ? endpoints : "");
    op_environment_set(environment, DL_ENV_TOKEN_FILE, "%s/" TOKEN_FILE, s->dir.path);
    op_environment_set(environment, DL_ENV_SITE, "%s", invitation->site);
    if (invitation->ca != NULL) {
        op_environment_set(environment, DL_ENV_CA_FILE, "%s/" CA_FILE, s->dir.path);
    }
}

/* --- following the job -------------------------------------------------------------------------------------------- */

static bool has_model(const struct dl_job_status *status)
{
    bool has = status->shards_heard == status->shards && status->fragment_count > 0;
    for (uint32_t i = 0; has && i < status->fragment_count; i++) {
        has = status->fragments[i].version > 0;
    }
    return has;
}

/* Returns whether a learner has not begun to train. */
static bool report_downloads(struct op_supervisor *s)
{
    bool is_joining = false;
    for (uint32_t id = s->first_id; id < s->first_id + s->replicas; id++) {
        struct op_child *child = op_children_find(s, OP_LEARNER, id);
        const struct dl_learner_status *seen = &s->tallies[id].current;
        bool is_connected = child != NULL && child->is_connected;
        is_joining = is_joining || !is_connected || seen->download < 1;
        uint32_t tenths =
            is_connected && seen->download > 0 && seen->download < 1 ? (uint32_t)(10 * seen->download) : 0;
        if (tenths > 0 && !child->has_state && tenths != child->download_tenths) {
            child->download_tenths = tenths;
            op_events_add(&s->events, s->now_ns, "download", child->name, "has downloaded %u %% of the model",
                          10 * tenths);
        }
    }
    return is_joining;
}

static void follow_contact(struct op_supervisor *s)
{
    const char *why = "";
    for (uint32_t shard = 0; shard < s->spec->syncer.shards; shard++) {
        const char *error = op_poller_error(s->poller, shard);
        why = error[0] != 0 ? error : why;
        if (op_poller_is_refused(s->poller, shard)) {
            dl_err_set(&s->guest.end, DL_EGONE, "%s", error);
            return;
        }
    }
    s->guest.heard_ns = why[0] == 0 ? s->now_ns : s->guest.heard_ns;
    double silent_seconds = (double)(s->now_ns - s->guest.heard_ns) * 1e-9;
    s->wanted.suspend = !s->progress.finishing && silent_seconds > SUSPEND_TIMEOUTS * s->spec->sync.timeout_seconds;
    if (why[0] != 0 && s->progress.finishing && s->plan.running == 0 && s->tallies[s->first_id].ended_itself) {
        s->progress.result = s->view->progress >= 1 ? DL_STOP_SUCCEEDED : DL_STOP_REQUESTED; /* The end was missed. */
    } else if (silent_seconds > s->options->join->wait_seconds) {
        (void)unreachable(s, why, &s->guest.end);
    }
}

bool op_guest_awaits_shards(const struct op_supervisor *s)
{
    bool awaits = false;
    for (uint32_t shard = 0; shard < s->spec->syncer.shards; shard++) {
        awaits = awaits || (op_poller_view(s->poller, shard, s->now_ns, true) == NULL &&
                            op_poller_error(s->poller, shard)[0] == 0);
    }
    return awaits;
}

void op_guest_turn(struct op_supervisor *s)
{
    bool is_busy = report_downloads(s) || s->progress.finishing;
    op_poller_set_interval(s->poller, is_busy ? POLL_BUSY_NS : POLL_NS);
    s->wanted.endpoints_known = !s->options->join->needs_model || has_model(&s->view->status);
    s->progress.result = DL_MAX(s->progress.result, op_poller_result(s->poller));
    if (s->progress.result < 0 && s->wanted.wish == OP_WISH_NONE) {
        follow_contact(s);
        s->wanted.wish = s->guest.end.rc != DL_OK ? OP_WISH_STOP : OP_WISH_NONE;
    }
    if (s->wanted.wish == OP_WISH_STOP) {
        op_children_stop_all(s); /* No syncer will tell them, since the job goes on. */
    }
}

/* --- leaving ------------------------------------------------------------------------------------------------------ */

void op_guest_leave(struct op_supervisor *s)
{
    char path[PAGE_BYTES];
    bool goes_on = s->first_id != 0 && s->wanted.wish != OP_WISH_KILL;
    for (uint32_t shard = 0; goes_on && shard < s->spec->syncer.shards; shard++) {
        bool is_up = op_poller_error(s->poller, shard)[0] == 0;
        DL_AUTO_FREE char *text = is_up ? op_poller_fetch(s->poller, shard, page(s, "seats", 0, path)) : NULL;
        goes_on = text != NULL || s->progress.result >= 0;
    }
}

enum dl_rc op_guest_finish(struct op_supervisor *s, struct dl_err *err)
{
    op_guest_leave(s);
    if (s->progress.result < 0 && op_poller_is_refused(s->poller, 0)) { /* The learners may have noticed first. */
        return dl_err_set(err, DL_EGONE, "%s", op_poller_error(s->poller, 0));
    }
    if (s->guest.end.rc != DL_OK) {
        *err = s->guest.end;
        return err->rc;
    }
    if (s->plan.phase == OP_JOB_FAILED) {
        fprintf(stderr, "diloco join: %s\n%s\nlogs: %s/logs/\n", s->failure[0] != 0 ? s->failure : s->plan.message,
                s->last_words, s->dir.path);
    } else if (s->progress.result < 0) {
        printf("this machine has left job %s\n", s->spec->name);
    } else {
        printf("job %s %s\n", s->spec->name,
               s->plan.phase == OP_JOB_SUCCEEDED ? "has finished" : "was stopped by its owner");
    }
    return DL_OK;
}
