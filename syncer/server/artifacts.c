/* Checks requests for artifacts, and passes them to the store's queue or the keeper (see artifacts.h). */
#include "syncer/server/artifacts.h"

#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/net/serve.h"
#include "common/os/folder.h"
#include "common/sizing.h"
#include "common/text/utf8.h"
#include "syncer/artifacts/cache.h"
#include "syncer/artifacts/keeper.h"
#include "syncer/artifacts/lead.h"
#include "syncer/artifacts/queue.h"
#include "syncer/server/access.h"
#include "syncer/server/arguments.h"
#include "syncer/server/fragments.h"
#include "syncer/server/http_state.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/totals.h"

#define OPTIMIZERS "training/optimizers-"
#define CALL_SECONDS 120
#define SENDING_BYTES_MAX (DL_SERVE_BYTES_MAX / 4)
#define INSTALLING_NS (15 * DL_NS_PER_SECOND) /* A pod repeats its word three times as often. */
#define STUCK_NS (2 * DL_NS_PER_SECOND)

struct sy_artifacts {
    struct sy_artifact_queue *queue;
    struct sy_keeper keeper;
    struct sy_lead lead;
    char refusal[DL_ERR_TEXT_MAX];
    int64_t installing_until_ns[DL_SPEC_LEARNERS_MAX]; /* By learner. */
    int64_t had_room_ns;                               /* When another response could last be taken. */
    size_t stuck_bytes;                                /* Unsent responses that are no longer waited for. */
};

enum dl_rc sy_artifacts_open(struct sy_server *server, void (*wake)(void *), struct dl_err *err)
{
    char folder[PATH_MAX];
    if (!server->options->keeps_artifacts || server->store == NULL) {
        return DL_OK;
    }
    DL_AUTO_FREE struct sy_artifacts *artifacts = calloc(1, sizeof *artifacts);
    if (artifacts == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory");
    }
    dl_path_join(server->options->state_dir, DL_ARTIFACTS_FOLDER, folder);
    enum dl_rc rc = sy_artifact_queue_start(folder, wake, server->context, &artifacts->queue, err);
    artifacts->lead = server->epoch > 1 || server->takeover != NULL ? sy_lead_inherited(dl_now_ns()) : artifacts->lead;
    server->artifacts = rc == DL_OK ? dl_take(artifacts) : NULL;
    return rc;
}

void sy_artifacts_stop(struct sy_server *server)
{
    if (server->artifacts != NULL) {
        sy_artifact_queue_stop(server->artifacts->queue);
    }
}

void sy_artifacts_close(struct sy_server *server)
{
    if (server->artifacts != NULL) {
        sy_artifact_queue_free(server->artifacts->queue);
        free(dl_take(server->artifacts));
    }
}

static uint64_t parameters_of(const struct sy_server *server)
{
    return server->fragments->layout != NULL ? server->fragments->layout->elements : 0;
}

static uint64_t reserve_of(const struct sy_server *server)
{
    return dl_sizing_reserve(server->spec, parameters_of(server), sy_store_bytes(server->store));
}

static void respond(struct sy_artifact_call *call, unsigned status, const char *text)
{
    call->status = status;
    call->body = strdup(text);
    call->size = strlen(text);
}

/* --- the keeper --- */

static bool is_own_learner(const struct sy_conn *conn)
{
    return conn->state == SY_CONN_JOINED && conn->role == DL_ROLE_LEARNER && conn->credential.holder != DL_HOLDER_SITE;
}

static bool is_connected(const struct sy_server *server, uint32_t id)
{
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (is_own_learner(conn) && conn->learner == id) {
            return true;
        }
    }
    return false;
}

static bool has_heir(const struct sy_server *server, uint32_t id)
{
    struct sy_member_view view;
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (is_own_learner(conn) && conn->learner != id && sy_core_member(server->core, conn->member, &view) &&
            view.holds_state) {
            return true;
        }
    }
    return false;
}

/* The request comes from the learner's newest process, which may have closed its connection already. */
static struct sy_applicant applicant_of(const struct sy_server *server, struct lws *wsi, uint32_t learner)
{
    struct sy_applicant from = {.learner = learner,
                                .process = sy_number_argument(wsi, "upload=", UINT64_MAX),
                                .bytes = sy_number_argument(wsi, "size=", INT64_MAX)};
    uint64_t newest = 0;
    for (uint32_t m = 0; m < sy_core_members(server->core); m++) {
        struct sy_member_view view;
        if (sy_core_member(server->core, m, &view) && view.role == DL_ROLE_LEARNER && view.learner == learner &&
            view.admission >= newest) {
            newest = view.admission;
            from.lacks_state = view.handover.holding == DL_HOLDING_LACKS;
            from.is_outranked = view.lacks_state;
        }
    }
    return from;
}

/* Returns the response, or NULL for an unknown verb. */
static const char *tell_keeper(struct sy_server *server, struct lws *wsi, const char *verb, uint32_t learner)
{
    static const char *const orders[] = {"wait", "keep", "leave"};
    struct sy_keeper *keeper = &server->artifacts->keeper;
    const struct sy_applicant from = applicant_of(server, wsi, learner);
    if (strcmp(verb, "offer") == 0) {
        bool is_late = server->lifetime->ended || !is_connected(server, learner);
        return orders[is_late
                          ? SY_KEEPER_WAIT
                          : sy_keeper_on_offer(keeper, from, is_connected(server, keeper->state.learner), dl_now_ns())];
    }
    if (strcmp(verb, "claim") == 0) {
        bool is_last = sy_number_argument(wsi, "ended=", 1) == 1 || !has_heir(server, learner);
        return sy_keeper_on_claim(keeper, from, is_last, dl_now_ns()) ? "store" : "wait";
    }
    if (strcmp(verb, "release") == 0) {
        sy_keeper_on_release(keeper, from.process, sy_number_argument(wsi, "stored=", 1) == 1);
        return "released";
    }
    return NULL;
}

void sy_artifacts_ask_keeper(struct sy_server *server, uint32_t learner)
{
    if (server->artifacts != NULL) {
        sy_keeper_on_ask(&server->artifacts->keeper, learner, dl_now_ns());
    }
}

enum dl_keeping_phase sy_artifacts_keeping_phase(const struct sy_server *server)
{
    return server->artifacts == NULL ? DL_KEEPING_NONE
                                     : sy_keeper_view(&server->artifacts->keeper, UINT64_MAX, server->now_ns).phase;
}

struct dl_keeping sy_artifacts_keeping(const struct sy_server *server)
{
    if (server->artifacts == NULL) {
        return (struct dl_keeping){.known = false};
    }
    char folder[PATH_MAX];
    const struct sy_keeper *keeper = &server->artifacts->keeper;
    uint64_t room = sy_artifacts_room(server->options->state_dir, reserve_of(server));
    if (sy_keeper_view(keeper, room, dl_now_ns()).phase == DL_KEEPING_NO_ROOM) {
        room += sy_cache_bytes(dl_path_join(server->options->state_dir, DL_ARTIFACTS_FOLDER, folder));
    }
    return sy_keeper_view(keeper, room, dl_now_ns());
}

const char *sy_artifacts_warning(const struct sy_server *server)
{
    if (sy_artifacts_keeping(server).phase == DL_KEEPING_NO_ROOM) {
        return DL_WARNING_STORAGE "a stop would lose the optimizer state, because " DL_NO_ROOM_FOR_STATE;
    }
    return server->artifacts != NULL ? server->artifacts->refusal : "";
}

/* --- learners that have not joined yet --- */

static const char *note_installing(struct sy_artifacts *artifacts, struct lws *wsi, uint32_t learner)
{
    if (learner < DL_SPEC_LEARNERS_MAX) {
        bool is_done = sy_number_argument(wsi, "done=", 1) == 1;
        artifacts->installing_until_ns[learner] = is_done ? 0 : dl_now_ns() + INSTALLING_NS;
    }
    return "noted";
}

void sy_artifacts_list_installing(const struct sy_server *server, char *out, size_t size)
{
    size_t used = 0;
    out[0] = 0;
    for (uint32_t id = 0; server->artifacts != NULL && id < DL_SPEC_LEARNERS_MAX && used + sizeof " 9999 " < size;
         id++) {
        if (server->now_ns < server->artifacts->installing_until_ns[id]) {
            used += (size_t)snprintf(out + used, size - used, " %u ", id) - 1;
        }
    }
}

/* --- files --- */

static uint64_t pod_of(const char *writer)
{
    return dl_hash64(writer, strlen(writer), 0) | 1;
}

static const char *tell_lead(struct sy_lead *lead, struct lws *wsi)
{
    char writer[SY_WRITER_MAX];
    sy_take_argument(wsi, "writer=", writer, sizeof writer);
    bool is_renewal = sy_number_argument(wsi, "renewal=", 1) == 1;
    if (sy_number_argument(wsi, "release=", 1) == 1) {
        sy_lead_on_release(lead, pod_of(writer));
        return "released";
    }
    return sy_lead_on_ask(lead, pod_of(writer), is_renewal, dl_now_ns()) ? "lead" : "wait";
}

static void get_argument(void *wsi, const char *key, char *out, int size)
{
    sy_take_argument(wsi, key, out, size);
}

static void prepare_task(struct sy_server *server, struct sy_artifact_request *request, uint32_t learner,
                         struct sy_artifact_call *call)
{
    struct sy_store_totals totals;
    sy_server_totals(server, &totals);
    request->reserve = reserve_of(server);
    request->parameters = parameters_of(server);
    request->round = totals.rounds_merged;
    request->now_ns = dl_wall_ns();
    request->body_size = call->bytes_left;
    call->task = sy_artifact_task_new(server->artifacts->queue, request);
    if (call->task == NULL) {
        respond(call, HTTP_STATUS_SERVICE_UNAVAILABLE, "the syncer is busy with other files");
        return;
    }
    call->task->owner = call;
    call->task->learner = learner;
}

static void dispatch(struct sy_server *server, const char *verb, const struct dl_credential *from,
                     struct sy_artifact_call *call)
{
    struct sy_artifact_request request;
    struct dl_err err;
    enum dl_rc rc = sy_artifact_request_parse(verb, get_argument, call->wsi, &request, &err);
    if (rc == DL_OK && call->bytes_left <= SY_ARTIFACT_CHUNK_MAX) {
        prepare_task(server, &request, from->id, call);
        return;
    }
    if (rc != DL_ENOTFOUND) {
        respond(call, HTTP_STATUS_BAD_REQUEST, rc == DL_OK ? "a chunk may have at most 4 MiB" : err.text);
        return;
    }
    const char *text = from->holder != DL_HOLDER_LEARNER ? NULL
                       : strcmp(verb, "lead") == 0       ? tell_lead(&server->artifacts->lead, call->wsi)
                       : strcmp(verb, "installing") == 0 ? note_installing(server->artifacts, call->wsi, from->id)
                                                         : tell_keeper(server, call->wsi, verb, from->id);
    respond(call, text != NULL ? HTTP_STATUS_OK : HTTP_STATUS_BAD_REQUEST, text != NULL ? text : "unknown request");
}

/* A refusal too waits for the body, since clients read only after they have sent it. */
static void on_whole(struct sy_server *server, struct sy_artifact_call *call)
{
    if (call->status == 0) {
        sy_artifact_queue_submit(server->artifacts->queue, call->task);
    } else {
        lws_callback_on_writable(call->wsi);
    }
}

void sy_artifacts_on_request(struct sy_server *server, struct lws *wsi, const char *verb, struct sy_artifact_call *call)
{
    struct dl_credential from;
    struct dl_err err;
    sy_artifacts_end_call(server, call);
    *call = (struct sy_artifact_call){.wsi = wsi, .bytes_left = sy_content_length(wsi)};
    lws_set_timeout(wsi, PENDING_TIMEOUT_USER_REASON_BASE, CALL_SECONDS);
    if (sy_access_check(server, wsi, &from, &err) != DL_OK) {
        call->bytes_left = 0; /* A stranger's body is not waited for. */
        respond(call, HTTP_STATUS_UNAUTHORIZED, err.text);
    } else if ((from.holder != DL_HOLDER_LEARNER && from.holder != DL_HOLDER_EVALUATOR) ||
               sy_access_withdrawn(server, &from) != NULL) {
        respond(call, HTTP_STATUS_FORBIDDEN,
                "only the job's own learners and evaluator may store files, unless they are banned");
    } else if (server->is_electing) {
        respond(call, HTTP_STATUS_SERVICE_UNAVAILABLE, SY_ELECTING_TEXT);
    } else if (server->artifacts == NULL) {
        respond(call, HTTP_STATUS_NOT_FOUND, "this syncer stores no files");
    } else {
        dispatch(server, verb, &from, call);
    }
    if (call->bytes_left == 0) {
        on_whole(server, call);
    }
}

void sy_artifacts_on_body(struct sy_server *server, struct sy_artifact_call *call, const void *bytes, size_t size)
{
    size = DL_MIN(size, call->bytes_left);
    if (size == 0) {
        return;
    }
    if (call->task != NULL) {
        memcpy(call->task->request.body + call->task->request.body_size - call->bytes_left, bytes, size);
    }
    call->bytes_left -= size;
    if (call->bytes_left == 0) {
        on_whole(server, call);
    }
}

void sy_artifacts_end_call(struct sy_server *server, struct sy_artifact_call *call)
{
    if (call->task != NULL && call->bytes_left > 0) {
        sy_artifact_task_free(server->artifacts->queue, call->task);
    } else if (call->task != NULL) {
        call->task->owner = NULL;
        call->task->is_abandoned = true;
    }
    free(call->body);
    *call = (struct sy_artifact_call){0};
}

static void note_write(struct sy_server *server, const struct sy_artifact_task *task)
{
    struct sy_artifacts *artifacts = server->artifacts;
    const struct sy_artifact_request *request = &task->request;
    if (task->result.rc == DL_OK && strncmp(request->name, OPTIMIZERS, strlen(OPTIMIZERS)) == 0) {
        const struct sy_applicant from = {.learner = task->learner, .process = request->upload, .bytes = request->size};
        sy_keeper_on_progress(&artifacts->keeper, from, request->offset + request->body_size, server->now_ns);
    } else if (task->result.rc == DL_OK && sy_area_of(request->name) == SY_AREA_RESULTS) {
        sy_lead_on_write(&artifacts->lead, pod_of(request->writer), dl_now_ns());
    }
}

static void note_problem(struct sy_server *server, const char *problem)
{
    struct sy_artifacts *artifacts = server->artifacts;
    snprintf(artifacts->refusal, sizeof artifacts->refusal, "%s%.480s", problem[0] != 0 ? DL_WARNING_STORAGE : "",
             problem);
    dl_utf8_mend(artifacts->refusal, strlen(artifacts->refusal));
}

static void complete(struct sy_artifact_call *call, struct sy_artifact_task *task)
{
    enum dl_rc rc = task->response.failed ? dl_err_set(&task->result, DL_ENOMEM, "no memory") : task->result.rc;
    unsigned status = rc == DL_OK                             ? HTTP_STATUS_OK
                      : rc == DL_EINVAL || rc == DL_ECONFLICT ? HTTP_STATUS_BAD_REQUEST
                      : rc == DL_EGONE                        ? HTTP_STATUS_GONE
                      : rc == DL_EFULL                        ? HTTP_STATUS_REQ_ENTITY_TOO_LARGE
                                                              : HTTP_STATUS_INTERNAL_SERVER_ERROR;
    if (rc == DL_OK && task->response.size > 0) {
        call->status = status;
        call->size = task->response.size;
        call->body = dl_take(task->response.data);
    } else {
        respond(call, status, rc == DL_OK ? "" : task->result.text);
    }
    call->task = NULL;
    lws_callback_on_writable(call->wsi);
}

/* A volume can be faster than the network, and http.c drops responses if too many are unsent. So the queue waits for
 * those that are being sent, but not for clients that have stopped reading. */
static size_t sending_bytes(struct sy_server *server)
{
    struct sy_artifacts *artifacts = server->artifacts;
    size_t unsent = server->http->answer_bytes;
    artifacts->stuck_bytes = DL_MIN(artifacts->stuck_bytes, unsent);
    if (unsent - artifacts->stuck_bytes < SENDING_BYTES_MAX) {
        artifacts->had_room_ns = server->now_ns;
    } else if (server->now_ns - artifacts->had_room_ns >= STUCK_NS) {
        artifacts->had_room_ns = server->now_ns;
        artifacts->stuck_bytes = unsent;
    }
    return unsent - artifacts->stuck_bytes;
}

void sy_artifacts_take_results(struct sy_server *server)
{
    if (server->artifacts == NULL) {
        return;
    }
    struct sy_artifact_task *task;
    size_t sending = sending_bytes(server);
    while (sending < SENDING_BYTES_MAX && (task = sy_artifact_queue_take(server->artifacts->queue)) != NULL) {
        sending += task->owner != NULL ? task->response.size : 0;
        if (task->has_news) {
            note_problem(server, task->problem);
        }
        if (task->request.verb == SY_ARTIFACT_WRITE) {
            note_write(server, task);
        }
        if (task->owner != NULL) {
            complete(task->owner, task);
        }
        sy_artifact_task_free(server->artifacts->queue, task);
    }
}
