/* diloco-relay: polls a remote job with a mounted invitation, and serves its status to the operator of this cluster
 * (operator/reconcile/guest.h). It also runs the relay through which the site's learners share their updates. */
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/env.h"
#include "common/exit_codes.h"
#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/machine.h"
#include "common/os/stop_signals.h"
#include "common/sizing.h"
#include "common/version.h"
#include "operator/kube/serve.h"
#include "operator/poller/home.h"
#include "syncer/site/relay.h"

#define TURN_MS 100
#define RELOAD_NS DL_NS_PER_SECOND
#define POLL_NS (2 * DL_NS_PER_SECOND)

static const char help[] =
    "usage: diloco-relay FOLDER ADDRESS\n"
    "\n"
    "Polls the job whose invitation is mounted as a Secret in FOLDER, and serves its status at ADDRESS (HOST:PORT or\n"
    ":PORT). The operator starts it for jobs with spec.invitation.\n"
    "\n"
    "If " DL_ENV_RELAY_LISTEN " is HOST:PORT and the invitation has several learners, those with\n" DL_ENV_RELAY
    "=wss://HOST:PORT share their updates there.\n"
    "\n"
    "Exit status: 5 asked to stop, 2 wrong arguments.\n";

struct relay {
    const char *folder;
    uint64_t seen_digest, loaded_digest; /* Digests of the invitation's files. */
    struct op_guest guest;
    struct op_home home;        /* Its poller and spec are owned, and NULL without a valid invitation. */
    struct sy_site_relay *site; /* NULL: learners connect directly. */
    int result;
};

static void follow(struct relay *relay, const struct op_home_news *news)
{
    enum op_home_state before = relay->guest.state;
    bool had_error = relay->guest.error[0] != 0;
    relay->result = op_guest_follow(&relay->guest, news, dl_now_ns());
    if (relay->guest.state != before || (!had_error && relay->guest.error[0] != 0)) {
        dl_info("home %s job=%s error=\"%s\"", op_home_state_name(relay->guest.state), relay->guest.job,
                relay->guest.error);
    }
}

static void start_site(struct relay *relay, const struct dl_invitation *invitation)
{
    char ca[PATH_MAX];
    struct dl_err err;
    snprintf(ca, sizeof ca, "%s/" DL_INVITATION_KEY_CA, relay->folder);
    const char *parts = getenv(DL_ENV_RELAY_PARTS), *part = parts != NULL ? getenv(DL_ENV_SHARD) : NULL;
    const struct sy_site_relay_options options = {
        .listen = getenv(DL_ENV_RELAY_LISTEN),
        .endpoints = relay->guest.endpoints,
        .parts = parts,
        .part = part != NULL ? (uint32_t)strtoul(part, NULL, 10) : 0,
        .token = invitation->token,
        .ca_file = invitation->ca != NULL ? ca : NULL,
        .cache_bytes_max = (uint64_t)(DL_SIZING_RELAY_CACHE_SHARE * (double)dl_machine_memory())};
    if (options.listen == NULL || options.endpoints == NULL || invitation->learners < 2) {
        return;
    }
    if (sy_site_relay_start(&options, &relay->site, &err) != DL_OK) {
        dl_warn("learners connect directly error=\"%s\"", err.text);
        return;
    }
    dl_info("relaying updates address=%s cache_mib=%" PRIu64, sy_site_relay_address(relay->site),
            options.cache_bytes_max >> 20);
}

static void unload(struct relay *relay)
{
    sy_site_relay_stop(dl_take(relay->site), 0);
    op_poller_free(relay->home.poller);
    dl_spec_free(relay->home.spec);
    relay->home = (struct op_home){0};
    op_guest_release(&relay->guest);
}

static enum dl_rc load(struct relay *relay, const struct dl_invitation_parts *parts, struct dl_err *err)
{
    struct dl_invitation invitation = {0};
    struct op_home *home = &relay->home;
    unload(relay);
    enum dl_rc rc = dl_invitation_from_parts(parts, &invitation, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = dl_spec_parse_stored(invitation.manifest, strlen(invitation.manifest), "the invitation", &home->spec, err);
    rc = rc == DL_OK ? op_poller_new_remote(&invitation, &home->poller, err) : rc;
    if (rc == DL_OK) {
        op_poller_set_interval(home->poller, POLL_NS);
        home->spec->syncer.shards = invitation.shards;
        relay->result = DL_STATUS_RESULT_NONE;
        relay->guest = (struct op_guest){.endpoints = dl_invitation_endpoints(&invitation),
                                         .first_learner = invitation.first_learner,
                                         .learners = invitation.learners,
                                         .has_ca = invitation.ca != NULL};
        relay->guest.manifest = dl_take(invitation.manifest);
        snprintf(relay->guest.job, sizeof relay->guest.job, "%s", invitation.job);
        start_site(relay, &invitation);
    }
    dl_invitation_release(&invitation);
    return rc;
}

/* The kubelet may replace the files between two reads, so new content counts only when it is seen twice. */
static void reload(struct relay *relay)
{
    static const char *const keys[] = {DL_INVITATION_KEY, DL_INVITATION_KEY_TOKEN, DL_INVITATION_KEY_JOB,
                                       DL_INVITATION_KEY_CA};
    char *texts[DL_COUNT_OF(keys)] = {NULL}, path[PATH_MAX];
    struct dl_err err;
    uint64_t digest = 1;
    for (size_t i = 0, size = 0; i < DL_COUNT_OF(keys); i++) {
        snprintf(path, sizeof path, "%s/%s", relay->folder, keys[i]);
        if (dl_file_read(path, DL_INVITATION_BYTES_MAX, &texts[i], &size, &err) == DL_OK) {
            digest = dl_hash64(texts[i], size, digest);
        }
    }
    if (digest == relay->seen_digest && digest != relay->loaded_digest) {
        struct dl_invitation_parts parts = {
            .invitation = texts[0], .token = texts[1], .manifest = texts[2], .ca = texts[3]};
        relay->loaded_digest = digest;
        if (load(relay, &parts, &err) != DL_OK) {
            struct op_home_news news = {.is_refused = true, .result = DL_STATUS_RESULT_NONE};
            snprintf(news.error, sizeof news.error, "%.*s", (int)sizeof news.error - 1, err.text);
            follow(relay, &news);
        }
    }
    relay->seen_digest = digest;
    for (size_t i = 0; i < DL_COUNT_OF(keys); i++) {
        free(texts[i]);
    }
}

/* A shard that has ended soon stops answering, so its last view stays valid. A stopped home has no view, since the
 * operator would end this job with it. */
static const struct dl_job_status *view_of(const struct relay *relay, uint32_t shard)
{
    const struct dl_job_status *last = op_poller_view(relay->home.poller, shard, dl_now_ns(), true);
    if (last == NULL || last->result == DL_STOP_REQUESTED) {
        return NULL;
    }
    return op_poller_view(relay->home.poller, shard, dl_now_ns(), last->result != DL_STATUS_RESULT_NONE);
}

static void poll_home(struct relay *relay, int64_t now_ns)
{
    struct op_home_news news;
    struct dl_err err;
    char *manifest = NULL;
    op_poller_turn(relay->home.poller, now_ns);
    if (op_home_refresh(&relay->home, now_ns) && dl_spec_to_json(relay->home.spec, &manifest, &err) == DL_OK) {
        free(relay->guest.manifest);
        relay->guest.manifest = manifest;
    }
    op_home_news(&relay->home, now_ns, &news);
    follow(relay, &news);
    if (relay->site != NULL && sy_site_relay_take_failure(relay->site, &err)) {
        dl_warn("closed a learner's connection error=\"%s\"", err.text);
    }
}

/* NULL: no memory. */
static char *status_text(const struct relay *relay)
{
    const struct dl_job_status *views[DL_SPEC_SHARDS_MAX] = {NULL};
    struct dl_job_status status;
    struct dl_err err;
    uint32_t shards = relay->home.poller != NULL ? relay->home.spec->syncer.shards : 0;
    for (uint32_t i = 0; i < shards; i++) {
        views[i] = view_of(relay, i);
    }
    dl_status_init(&status);
    if (dl_status_combine(views, shards, &status, &err) != DL_OK) {
        return NULL;
    }
    status.result = relay->result;
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_status_put(&status, &out);
    op_guest_put(&relay->guest, &out);
    dl_json_object_end(&out);
    dl_status_release(&status);
    return dl_json_finish(&out);
}

static bool answer_request(void *context, const char *path, struct dl_answer *answer)
{
    if (strcmp(path, "/status") == 0) {
        DL_AUTO_FREE char *text = status_text(context);
        answer->status = text != NULL ? 200 : 503;
        answer->content_type = "application/json";
        dl_buf_puts(&answer->body, text != NULL ? text : "");
    } else if (strcmp(path, "/healthz") != 0 && strcmp(path, "/readyz") != 0 && strcmp(path, "/metrics") != 0) {
        answer->status = 404;
        dl_buf_puts(&answer->body, "this job joins another one by invitation; ask that job instead\n");
    }
    return true;
}

int main(int argc, char **argv)
{
    if (argc == 2 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "--version") == 0)) {
        fputs(strcmp(argv[1], "--help") == 0 ? help : "diloco-relay " DL_VERSION "\n", stdout);
        return DL_EXIT_OK;
    }
    struct relay relay = {.folder = argv[1], .result = DL_STATUS_RESULT_NONE};
    struct op_loop *loop = NULL;
    struct op_serve *serve = NULL;
    struct dl_err err = {.text = "give a folder and an address (see --help)"};
    dl_stop_signals_block();
    signal(SIGPIPE, SIG_IGN);
    if (argc != 3 || op_loop_new(&loop, &err) != DL_OK ||
        op_serve_new(loop, argv[2], answer_request, &relay, &serve, &err) != DL_OK) {
        fprintf(stderr, "diloco-relay: %s\n", err.text);
        op_loop_free(loop);
        return DL_EXIT_USAGE;
    }
    for (int64_t reload_ns = 0; !dl_stop_signal_is_pending(); op_loop_turn(loop, TURN_MS)) {
        if (dl_now_ns() >= reload_ns) {
            reload(&relay);
            reload_ns = dl_now_ns() + RELOAD_NS;
        } else if (relay.home.poller != NULL) {
            poll_home(&relay, dl_now_ns());
        }
    }
    unload(&relay);
    op_serve_free(serve);
    op_loop_free(loop);
    return DL_EXIT_SAVED; /* The operator would take 0 for the end of the job. */
}
