/* Decides when the process exits: after the end of the job, or after it was asked to and has saved. */
#include "syncer/server/ending.h"

#include <math.h>

#include "common/clock.h"
#include "common/log.h"
#include "syncer/core/members/admission.h"
#include "syncer/server/files.h"
#include "syncer/server/final_upload.h"
#include "syncer/server/fragments.h"
#include "syncer/server/history.h"
#include "syncer/server/http_state.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/orders.h"
#include "syncer/server/rounds.h"
#include "syncer/server/sites.h"
#include "syncer/server/takeover.h"

#define ANSWER_NS DL_NS_PER_SECOND /* How long the process waits at its end until HTTP answers are out. */

/* When the job has ended: gives everybody a limited time to take what is still on its way and to close. */
void sy_server_check_end(struct sy_server *server, const struct sy_core_view *view)
{
    if (!server->lifetime->ended && view->phase == SY_ENDED) {
        sy_lifetime_on_job_end(server);
        server->ending->end = (struct sy_server_end){.result = view->stop_result,
                                                     .tokens = view->tokens,
                                                     .step = view->step,
                                                     .rounds = view->rounds_merged,
                                                     .tokens_merged = view->tokens_merged,
                                                     .tokens_lost = view->tokens_lost,
                                                     .loss = (double)view->loss};
        snprintf(server->ending->end.message, sizeof server->ending->end.message, "%s", view->message);
        sy_orders_save_end(server, view->stop_result, view->message);
    }
    server->ending->end.validation_loss = view->evaluated ? view->last_evaluation.loss : NAN; /* It follows the STOP. */
}

void sy_server_leave(struct sy_server *server)
{
    struct sy_core_view view;
    server->ending->reopens = false;
    sy_core_view(server->core, server->now_ns, &view);
    sy_server_check_end(server, &view);
    if (server->lifetime->ended && !server->lifetime->leaving && sy_sites_await_end(server)) {
        sy_lifetime_on_leave(server); /* The operator asks as soon as its own learners have left. */
        return;
    }
    if (server->lifetime->leaving ||
        server->lifetime->ended) { /* This is the second request, or nothing is left to save: end at once. */
        server->ending->leave_deadline_ns = server->now_ns;
        sy_lifetime_expire(server);
        return;
    }
    sy_lifetime_on_leave(server);
    server->ending->leave_deadline_ns = server->now_ns + (int64_t)(server->spec->sync.finish_seconds * 1e9);
    sy_core_on_drain(server->core, server->now_ns);
    sy_server_actions(server);
}

void sy_server_check_revision(struct sy_server *server)
{
    if (sy_core_awaits_revision(server->core) && sy_has_weights(server) && !server->lifetime->leaving &&
        !server->lifetime->ended) {
        dl_info("reopening the state to begin data revision %u", server->spec->training.data.revision);
        sy_server_leave(server);
        server->ending->reopens = true;
    }
}

/* Tells whether the loop is to end. Either the job has ended, all connections are closed, no learner that was just lost
 * may still come back, and the last checkpoint is in the bucket; or the process was asked to end and has saved
 * everything. Requests over HTTP (perhaps the one to end) are still answered. Each wait has a bound. */
bool sy_server_is_over(struct sy_server *server)
{
    int64_t now_ns = dl_now_ns();
    if (server->is_electing) {
        server->ending->end.is_saved = server->lifetime->leaving;
        return server->lifetime->leaving || sy_takeover_is_decided(server->takeover, now_ns);
    }
    if (server->lifetime->ended) {
        bool is_left = server->conns->count == 0 && !sy_core_awaits_late(server->core, now_ns) &&
                       !sy_past_is_watched(server, server->lifetime->ended_ns, now_ns) && !sy_sites_await_end(server);
        bool is_due = is_left || now_ns >= server->lifetime->end_deadline_ns;
        bool uploads = server->ending->leave_deadline_ns == 0 && server->ending->end.result != DL_STOP_FAILED;
        if (is_due && uploads) {
            sy_final_upload_request(server);
        }
        /* Scripts still store their optimizer state and results, and a main learner that is preempted comes back for
         * the final weights. The planner limits their time. */
        bool awaits_script = server->options->has_custom_trainer && server->ending->end.result == DL_STOP_SUCCEEDED;
        bool stays = (server->artifacts != NULL || awaits_script) && uploads && !server->lifetime->leaving &&
                     server->ending->end.result != DL_STOP_TIMEOUT;
        return is_due && !stays && (!uploads || sy_final_upload_state(server) != DL_FINAL_UPLOAD_RUNNING);
    }
    if (server->lifetime->leaving && server->ending->saved_ns == 0 && server->files->writes_pending == 0 &&
        sy_core_is_drained(server->core)) {
        server->ending->saved_ns = now_ns;
    }
    bool is_answered = (server->http->answers_pending == 0 || now_ns - server->ending->saved_ns >= ANSWER_NS) &&
                       !sy_past_awaits_outcome(server, server->ending->saved_ns, now_ns);
    server->ending->end.is_saved = server->lifetime->leaving && ((server->ending->saved_ns != 0 && is_answered) ||
                                                                 now_ns >= server->ending->leave_deadline_ns);
    return server->ending->end.is_saved;
}
