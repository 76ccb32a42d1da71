/* The supervisor under `diloco join`: it runs only learners, leases their ids from a remote job, and follows it. */
#include "cli/supervisor/guest.h"

#include <inttypes.h>
#include <string.h>
#include <sys/random.h>

#include "cli/supervisor/children.h"
#include "cli/supervisor/demand.h"
#include "cli/supervisor/launch.h"
#include "cli/supervisor/outcome.h"
#include "cli/supervisor/watch.h"
#include "cli/view/render.h"
#include "common/auth/grants.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/storage_notices.h"

#define HOLDER_FILE "holder" /* Lets a restart in the same folder take its learner ids back at once. */
#define PAGE_BYTES 96
#define PROGRESS_NS (60 * DL_NS_PER_SECOND) /* Between two lines about a shard that is loading. */
/* Status requests share the link with training. */
#define POLL_NS (4 * DL_NS_PER_SECOND)
#define POLL_BUSY_NS DL_NS_PER_SECOND
#define SETTLE_NS (30 * DL_NS_PER_SECOND) /* After an interruption, older views of the learners may last this long. */

static const char *page(const struct op_supervisor *s, const char *name, uint32_t learners, char out[PAGE_BYTES])
{
    snprintf(out, PAGE_BYTES, "%s?holder=%" PRIu64 "&learners=%u&first=%u", name, s->guest->holder, learners,
             s->guest->has_ids ? s->first_id : 0);
    return out;
}

static enum dl_rc fail_unreachable(const struct op_supervisor *s, const char *why, struct dl_err *err)
{
    return dl_err_set(err, DL_ETIMEOUT,
                      "job %s is unreachable at %s: pass --url if this site knows it by another address, or check the "
                      "firewall, https_proxy and that the job runs (%s)",
                      s->spec->name, s->options->join->invitation.url, why);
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
        s->guest->holder = dl_file_read(path, PAGE_BYTES, &text, &size, &err) == DL_OK ? strtoull(text, NULL, 10) : 0;
    }
    if (s->guest->holder == 0) {
        (void)!getrandom(&s->guest->holder, sizeof s->guest->holder, 0);
    }
    return text != NULL;
}

/* Call while no learner runs, since the ids may change. DL_EGONE: refused or full. DL_ETIMEOUT: unreachable. */
static enum dl_rc lease_ids(struct op_supervisor *s, struct dl_err *err)
{
    const struct op_join *join = s->options->join;
    char path[PAGE_BYTES];
    DL_AUTO_FREE char *text = op_poller_fetch(s->poller, 0, page(s, "seats", join->learners, path));
    if (text == NULL) {
        const char *why = op_poller_error(s->poller, 0);
        return op_poller_is_refused(s->poller, 0) ? dl_err_set(err, DL_EGONE, "%s", why)
                                                  : fail_unreachable(s, why, err);
    }
    unsigned long first = strtoul(text, NULL, 10);
    if (first < DL_GRANT_IDS_FIRST || first > DL_GRANT_IDS_MAX - join->learners) {
        return fail_unreachable(s, "another kind of server answers", err);
    }
    s->first_id = (uint32_t)first;
    s->life = DL_MAX(s->life + 1, (uint32_t)dl_credential_now()); /* Orders the starts of an id across machines. */
    s->guest->has_ids = s->guest->has_answered = true;
    s->guest->may_be_displaced = false;
    s->guest->full = (struct dl_err){0};
    op_poller_set_page(s->poller, page(s, "status", join->learners, path));
    return DL_OK;
}

enum dl_rc op_guest_open(struct op_supervisor *s, struct dl_err *err)
{
    const struct dl_invitation *invitation = &s->options->join->invitation;
    char holder[24];
    bool is_again = choose_holder(s);
    snprintf(holder, sizeof holder, "%" PRIu64 "\n", s->guest->holder);
    s->first_id = invitation->first_learner;
    enum dl_rc rc = op_poller_new_remote(invitation, &s->poller, err);
    rc = rc == DL_OK ? lease_ids(s, err) : rc;
    rc = rc == DL_ETIMEOUT ? DL_OK : rc; /* The job may not have started yet. */
    s->guest->home = (struct op_home){.poller = s->poller, .spec = s->options->join->spec};
    if (rc == DL_OK) {
        rc = is_again ? op_rundir_open(s->options->dir, &s->dir, err)
                      : op_rundir_create(s->options->dir, s->spec->name, 0, &s->dir, err);
    }
    rc = rc == DL_OK ? op_rundir_lock(&s->dir, &s->lock_fd, err) : rc;
    rc = rc == DL_OK ? op_rundir_write(&s->dir, HOLDER_FILE, holder, 0666, err) : rc;
    rc = rc == DL_OK ? op_rundir_write(&s->dir, OP_SITE_RESULT_FILE, "", 0666, err)
                     : rc; /* An earlier join's is outdated. */
    rc = rc == DL_OK ? op_rundir_write(&s->dir, OP_SITE_TOKEN_FILE, invitation->token, 0600, err) : rc;
    return rc == DL_OK && invitation->ca != NULL ? op_rundir_write(&s->dir, OP_SITE_CA_FILE, invitation->ca, 0666, err)
                                                 : rc;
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
    for (uint32_t id = s->first_id; id < s->first_id + s->demand->replicas; id++) {
        const struct op_child *child = op_children_find(s, OP_LEARNER, id);
        const struct dl_learner_status *seen = &s->watch->work[id].current;
        bool is_connected = child != NULL && child->is_connected;
        is_joining = is_joining || !is_connected || seen->download < 1;
        uint32_t tenths =
            is_connected && seen->download > 0 && seen->download < 1 ? (uint32_t)(10 * seen->download) : 0;
        if (tenths > 0) {
            op_children_on_download(s, id, tenths);
        }
    }
    return is_joining;
}

/* While this machine was asleep or cut off, its lease may have run out, and another one may have taken its ids. The job
 * then refuses the renewal, or the learners, whichever comes first. Both lead to a new lease. */
static void check_lease(struct op_supervisor *s, const struct op_home_news *news, bool was_away)
{
    uint32_t connected = 0;
    bool has_failed = false;
    const struct dl_job_status *view = op_poller_view(s->poller, 0, s->now_ns, false);
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        const struct op_child *child = &s->children->items[i];
        connected += child->is_used && child->is_connected ? 1 : 0;
        /* A program of the user's own reports a refusal with any exit code, but only a live job can have refused. */
        bool has_exited = child->is_used && child->state == OP_ENDED && child->end == OP_END_EXIT;
        has_failed =
            has_failed || (has_exited && (child->code == DL_EXIT_REFUSED || (child->code != 0 && view != NULL)));
    }
    if (was_away || view == NULL) {
        s->guest->may_be_displaced = true;
        s->guest->away_ns = s->now_ns;
    } else if (connected == s->demand->replicas && s->now_ns - s->guest->away_ns > SETTLE_NS) {
        s->guest->may_be_displaced = false;
    }
    if (s->guest->has_ids && (news->is_full || (has_failed && s->guest->may_be_displaced))) {
        op_events_add(&s->events, s->now_ns, "note", "",
                      "this machine has lost its learner ids, and asks for new ones");
        s->guest->has_ids = false;
        op_demand_retry(s);
        op_poller_set_page(s->poller, "status");
    }
}

static bool has_children(const struct op_supervisor *s)
{
    bool has = false;
    for (uint32_t i = 0; i < s->children->capacity; i++) {
        has = has || s->children->items[i].is_used;
    }
    return has;
}

/* Without ids the job is of no use to this machine, so it counts as silent. */
static void renew_lease(struct op_supervisor *s, struct op_home_news *news)
{
    bool is_open = news->is_heard && !news->is_refused && news->result < 0;
    if (!s->guest->has_ids && is_open && !has_children(s) && s->now_ns >= s->guest->lease_due_ns) {
        s->guest->lease_due_ns = s->now_ns + POLL_NS;
        (void)!lease_ids(s, &s->guest->full);
    }
    news->is_heard = news->is_heard && s->guest->has_ids;
}

static bool is_loading(const struct op_guest *policy)
{
    return strstr(policy->error, DL_NOTICE_RESTORING) != NULL;
}

/* Says why this machine is waiting. It is also the error once --wait has passed. */
static void explain_wait(const struct op_supervisor *s, struct dl_err *why)
{
    const struct op_guest *policy = &s->guest->policy;
    if (policy->is_stopped) {
        dl_err_set(why, DL_AGAIN, "job %s was stopped by its owner", s->spec->name);
    } else if (s->guest->full.rc != DL_OK && (policy->error[0] == 0 || op_poller_is_refused(s->poller, 0))) {
        *why = s->guest->full;
    } else if (is_loading(policy)) {
        dl_err_set(why, DL_ENET, "job %s is starting: %s", s->spec->name, policy->error);
    } else if (policy->error[0] != 0 && !op_poller_is_refused(s->poller, 0)) {
        (void)fail_unreachable(s, policy->error, why);
    } else {
        *why = (struct dl_err){0}; /* An answer is on its way. */
    }
}

static void wait_for_home(struct op_supervisor *s, struct op_progress *progress)
{
    struct dl_err why = {0};
    char limit[32];
    if (s->guest->policy.state != OP_HOME_CONNECTED) {
        explain_wait(s, &why);
    }
    s->guest->has_answered |= is_loading(&s->guest->policy);
    const struct op_join *join = s->options->join;
    double wait_seconds = s->guest->has_answered ? join->wait_seconds : join->first_wait_seconds;
    bool has_progress = is_loading(&s->guest->policy) && s->now_ns >= s->guest->progress_due_ns;
    if (why.rc != DL_OK && (why.rc != s->guest->waits_for || has_progress)) {
        s->guest->progress_due_ns = s->now_ns + PROGRESS_NS;
        op_format_seconds(wait_seconds, limit, sizeof limit);
        op_events_add(&s->events, s->now_ns, "warning", "", "waiting up to %s: %s", limit, why.text);
    }
    s->guest->waits_for = why.rc != DL_OK || s->guest->policy.state == OP_HOME_CONNECTED ? why.rc : s->guest->waits_for;
    if (why.rc == DL_OK || (double)s->guest->policy.silent_ns * 1e-9 < wait_seconds) {
        return;
    }
    if (s->guest->policy.is_stopped) {
        progress->result = DL_STOP_REQUESTED;
    } else {
        s->guest->end = why;
    }
}

/* Returns whether a learner has reported the job's end, which this machine had not heard of. */
static bool take_learners_result(struct op_supervisor *s, struct op_progress *progress)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    op_rundir_path(&s->dir, OP_SITE_RESULT_FILE, path);
    if (dl_file_read(path, 2 * sizeof err.text, &text, &size, &err) != DL_OK) {
        return false;
    }
    char *rest = text;
    const char *name = strsep(&rest, "\n");
    if (rest == NULL || !op_guest_take_result(name, progress)) {
        return false;
    }
    if (progress->result != DL_STOP_SUCCEEDED) {
        op_local_outcome_set_failure(s, strsep(&rest, "\n"));
    }
    return true;
}

static void follow_home(struct op_supervisor *s, struct op_progress *progress)
{
    struct op_guest *policy = &s->guest->policy;
    struct op_home_news news;
    struct dl_err err;
    if (op_home_refresh(&s->guest->home, s->now_ns) && op_supervisor_write_job(s, &err) != DL_OK) {
        op_events_add(&s->events, s->now_ns, "warning", "", "job.json keeps its old settings: %s", err.text);
    }
    int64_t wall_ns = dl_wall_ns(); /* The monotonic clock stands still while a machine sleeps. */
    op_home_news(&s->guest->home, s->now_ns, &news);
    check_lease(s, &news, policy->followed_ns != 0 && wall_ns - policy->followed_ns > POLL_NS);
    renew_lease(s, &news);
    progress->result = op_guest_follow(policy, &news, wall_ns);
    const struct dl_job_status *last = op_poller_view(s->poller, 0, s->now_ns, true);
    progress->finishing =
        last != NULL && !policy->is_stopped && (last->phase == DL_STATUS_FINISHING || last->phase == DL_STATUS_ENDED);
    if (take_learners_result(s, progress)) {
        return;
    }
    if (progress->result > DL_STOP_REQUESTED && last != NULL) {
        op_local_outcome_set_failure(s, last->message);
    } else if (policy->state == OP_HOME_REFUSED) {
        dl_err_set(&s->guest->end, DL_EGONE, "%s", policy->error);
    } else if (progress->result < 0) {
        wait_for_home(s, progress);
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
    bool is_busy = report_downloads(s) || s->outcome->progress.finishing;
    op_poller_set_interval(s->poller, is_busy ? POLL_BUSY_NS : POLL_NS);
    if (s->outcome->progress.result < 0 && s->demand->wanted.wish == OP_WISH_NONE) {
        struct op_progress progress = s->outcome->progress;
        follow_home(s, &progress);
        op_local_outcome_set_progress(s, &progress);
        op_demand_set_wish(s, s->guest->end.rc != DL_OK ? OP_WISH_STOP : OP_WISH_NONE);
    }
    op_demand_set_suspended(s, !s->guest->has_ids || op_guest_is_paused(&s->guest->policy));
    op_demand_set_endpoints_known(s, s->guest->policy.state == OP_HOME_CONNECTED &&
                                         (!s->options->join->needs_model || has_model(&s->watch->view->status)));
    if (s->demand->wanted.wish == OP_WISH_STOP) {
        op_children_stop_all(s); /* No syncer will tell them, since the job goes on. */
    }
}

/* --- leaving ------------------------------------------------------------------------------------------------------ */

void op_guest_leave(struct op_supervisor *s)
{
    char path[PAGE_BYTES];
    bool goes_on = s->guest->has_ids && s->demand->wanted.wish != OP_WISH_KILL;
    for (uint32_t shard = 0; goes_on && shard < s->spec->syncer.shards; shard++) {
        bool is_up = op_poller_error(s->poller, shard)[0] == 0;
        DL_AUTO_FREE char *text = is_up ? op_poller_fetch(s->poller, shard, page(s, "seats", 0, path)) : NULL;
        goes_on = text != NULL || s->outcome->progress.result >= 0;
    }
}

enum dl_rc op_guest_finish(struct op_supervisor *s, struct dl_err *err)
{
    op_guest_leave(s);
    struct op_home_news news;
    op_home_news(&s->guest->home, s->now_ns, &news);
    if (s->outcome->progress.result < 0 && news.is_refused) { /* The learners may have noticed first. */
        return dl_err_set(err, DL_EGONE, "%s", news.error);
    }
    if (s->guest->end.rc != DL_OK) {
        *err = s->guest->end;
        return err->rc;
    }
    if (s->plan.phase == OP_JOB_FAILED) {
        const struct op_outcome *outcome = s->outcome->record;
        fprintf(stderr, "diloco join: %s\n%s\nlogs: %s/logs/\n",
                outcome->error[0] != 0 ? outcome->error : outcome->message, outcome->output, s->dir.path);
    } else if (s->outcome->progress.result < 0) {
        printf("this machine has left job %s\n", s->spec->name);
    } else {
        printf("job %s %s\n", s->spec->name,
               s->plan.phase == OP_JOB_SUCCEEDED ? "has finished" : "was stopped by its owner");
    }
    return DL_OK;
}
