/* Decides what a home's state means for a site's learners, and writes and reads what a relay reports (see guest.h). */
#include "operator/reconcile/guest.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/wire/wire.h"
#include "operator/reconcile/labels.h"

#define AWAKE_GAP_NS INT64_C(20000000000) /* Longer than any request that holds up the caller. */

static const char *const state_names[] = {"unknown", "connected", "unreachable", "refused"};

const char *op_home_state_name(enum op_home_state state)
{
    return state_names[state];
}

static double patience_seconds(double timeout_seconds, double join_timeout_seconds)
{
    return DL_MAX(OP_GUEST_PAUSE_TIMEOUTS * timeout_seconds, join_timeout_seconds);
}

int op_guest_follow(struct op_guest *guest, const struct op_home_news *news, int64_t now_ns)
{
    int64_t gap_ns = guest->followed_ns != 0 ? now_ns - guest->followed_ns : 0;
    guest->followed_ns = now_ns;
    guest->is_stopped = news->result == DL_STOP_REQUESTED;
    bool has_ended = news->result >= 0 && !guest->is_stopped;
    if (has_ended || (news->is_heard && !news->is_refused && !guest->is_stopped)) {
        guest->state = OP_HOME_CONNECTED;
        guest->silent_ns = 0;
        guest->error[0] = 0;
        return has_ended ? news->result : -1;
    }
    guest->silent_ns += gap_ns > 0 && gap_ns <= AWAKE_GAP_NS ? gap_ns : 0;
    bool is_long = (double)guest->silent_ns * 1e-9 >
                   patience_seconds(news->timeout_seconds, guest->is_stopped ? 0 : news->join_timeout_seconds);
    guest->state = news->is_refused ? OP_HOME_REFUSED : is_long ? OP_HOME_UNREACHABLE : OP_HOME_UNKNOWN;
    snprintf(guest->error, sizeof guest->error, "%s", news->error);
    return -1;
}

void op_guest_release(struct op_guest *guest)
{
    free(dl_take(guest->endpoints));
    free(dl_take(guest->manifest));
}

void op_guest_put(const struct op_guest *guest, struct dl_json_out *out)
{
    dl_json_object_begin(out, "relay");
    dl_json_put_text(out, "home", state_names[guest->state]);
    dl_json_put_text(out, "error", guest->error);
    dl_json_put_bool(out, "stopped", guest->is_stopped);
    dl_json_put_text(out, "job", guest->job);
    dl_json_put_text(out, "endpoints", guest->endpoints);
    dl_json_put_text(out, "manifest", guest->manifest);
    dl_json_put_u64(out, "firstLearner", guest->first_learner);
    dl_json_put_u64(out, "learners", guest->learners);
    dl_json_put_bool(out, "hasCa", guest->has_ca);
    dl_json_object_end(out);
}

static int64_t patience_in(const char *manifest)
{
    struct dl_spec *spec = NULL;
    struct dl_err err;
    if (dl_spec_parse_stored(manifest, strlen(manifest), "the invitation", &spec, &err) != DL_OK) {
        return 0; /* op_guest_spec reports that. */
    }
    double seconds = patience_seconds(spec->sync.timeout_seconds, spec->sync.join_timeout_seconds);
    dl_spec_free(spec);
    return (int64_t)(seconds * 1e9);
}

static void read_invitation(struct op_guest *guest, const cJSON *relay)
{
    DL_AUTO_FREE char *endpoints = strdup(dl_json_text(relay, "endpoints", ""));
    DL_AUTO_FREE char *manifest = strdup(dl_json_text(relay, "manifest", ""));
    if (endpoints == NULL || manifest == NULL || manifest[0] == 0) {
        return;
    }
    if (guest->manifest == NULL || strcmp(guest->manifest, manifest) != 0) {
        guest->patience_ns = patience_in(manifest);
    }
    op_guest_release(guest);
    guest->endpoints = dl_take(endpoints);
    guest->manifest = dl_take(manifest);
    guest->first_learner = dl_json_u32(relay, "firstLearner", 0);
    guest->learners = dl_json_u32(relay, "learners", 0);
    guest->has_ca = dl_json_bool(relay, "hasCa", false);
}

void op_guest_read(struct op_guest *guest, const cJSON *status)
{
    const cJSON *relay = cJSON_GetObjectItemCaseSensitive(status, "relay");
    enum op_home_state state = OP_HOME_UNKNOWN;
    for (size_t i = 0; i < DL_COUNT_OF(state_names); i++) {
        state = strcmp(dl_json_text(relay, "home", ""), state_names[i]) == 0 ? (enum op_home_state)i : state;
    }
    if (state != OP_HOME_UNKNOWN || !op_guest_is_paused(guest)) {
        guest->state = state;
        guest->is_stopped = dl_json_bool(relay, "stopped", false);
        snprintf(guest->job, sizeof guest->job, "%s", dl_json_text(relay, "job", ""));
        snprintf(guest->error, sizeof guest->error, "%s", dl_json_text(relay, "error", ""));
    }
    read_invitation(guest, relay);
}

bool op_guest_is_paused(const struct op_guest *guest)
{
    return guest->state == OP_HOME_UNREACHABLE || guest->state == OP_HOME_REFUSED;
}

int64_t op_guest_limit_hold(struct op_guest *guest, int64_t own_patience_ns, int64_t now_ns)
{
    bool is_unknown = guest->state == OP_HOME_UNKNOWN;
    guest->unknown_since_ns = !is_unknown ? 0 : guest->unknown_since_ns != 0 ? guest->unknown_since_ns : now_ns;
    int64_t due_ns = guest->unknown_since_ns + (guest->patience_ns != 0 ? guest->patience_ns : own_patience_ns);
    guest->is_overdue = is_unknown && now_ns >= due_ns;
    return is_unknown && !guest->is_overdue ? due_ns : 0;
}

void op_guest_restrict(const struct op_guest *guest, struct op_wanted *wanted)
{
    wanted->is_guest = true;
    wanted->endpoints_known = wanted->endpoints_known && guest->manifest != NULL && guest->state == OP_HOME_CONNECTED;
    if (guest->learners > 0) {
        wanted->learner_ids = guest->learners;
        wanted->learners_max = DL_MIN(wanted->learners_max, guest->learners);
    }
    wanted->holds_work =
        guest->state == OP_HOME_UNKNOWN && !guest->is_overdue && !guest->is_stopped && !wanted->suspend;
    if (op_guest_is_paused(guest) && !wanted->suspend) {
        wanted->suspend = wanted->keeps_syncers = true;
    }
}

bool op_guest_take_result(const char *name, struct op_progress *progress)
{
    int result = dl_status_result_parse(name);
    bool is_taken = progress->result < 0 && result != DL_STATUS_RESULT_NONE && result != DL_STOP_REQUESTED;
    progress->result = is_taken ? result : progress->result;
    return is_taken;
}

void op_guest_problem(const struct op_guest *guest, struct op_problem *problem)
{
    if (guest->state == OP_HOME_REFUSED) {
        op_problem_set(problem, OP_PROBLEM_INVITATION_REFUSED, "%s (learners resume when you apply a valid invitation)",
                       guest->error);
    } else if (guest->state == OP_HOME_UNREACHABLE && guest->is_stopped) {
        op_problem_set(problem, OP_PROBLEM_HOME_UNREACHABLE,
                       "job %s was stopped by its owner (learners resume when it does)", guest->job);
    } else if (guest->state == OP_HOME_UNREACHABLE) {
        op_problem_set(problem, OP_PROBLEM_HOME_UNREACHABLE,
                       "job %s is suspended, over or unreachable: %s (learners resume when it answers)", guest->job,
                       guest->error);
    } else if (guest->state == OP_HOME_UNKNOWN && guest->error[0] != 0 && !guest->is_stopped) {
        op_problem_set(problem, OP_PROBLEM_HOME_UNREACHABLE,
                       "cannot connect to job %s: %s (learners start when it answers)", guest->job, guest->error);
    }
}

static enum dl_rc replace_paths(const struct dl_path_list *own, struct dl_path_list *home, struct dl_err *err)
{
    if (own->count == 0) {
        return DL_OK;
    }
    free(home->items);
    *home = (struct dl_path_list){0};
    return dl_path_list_copy(own, OP_DATA_PATH, "spec.training.data", home, err);
}

enum dl_rc op_guest_spec(const struct op_guest *guest, const struct dl_spec *own, struct dl_spec **out,
                         struct dl_err *err)
{
    struct dl_spec *spec = NULL;
    enum dl_rc rc = dl_spec_parse_stored(guest->manifest, strlen(guest->manifest), "the invitation", &spec, err);
    if (rc != DL_OK) {
        return rc;
    }
    const struct dl_training_spec *from = &own->training;
    struct dl_training_spec *into = &spec->training;
    into->threads = from->threads;
    if (from->initial_weights[0] != 0) {
        memcpy(into->initial_weights, from->initial_weights, sizeof into->initial_weights);
    }
    rc = replace_paths(&from->data.paths, &into->data.paths, err);
    rc = rc == DL_OK ? replace_paths(&from->data.validation_paths, &into->data.validation_paths, err) : rc;
    if (rc != DL_OK) {
        dl_spec_free(spec);
        return rc;
    }
    *out = spec;
    return DL_OK;
}
