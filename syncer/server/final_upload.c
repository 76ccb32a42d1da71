/* Takes the last checkpoint and hands it to the uploader (see final_upload.h).
 *
 * Learners carry a checkpoint's marker from shard to shard, but before a planned stop they have left. So shard 0
 * announces the checkpoint in the bucket. The cut is consistent because nothing is merged any more. */
#include "syncer/server/final_upload.h"

#include "common/log.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/fragments.h"
#include "syncer/server/lifetime.h"

enum dl_final_upload sy_final_upload_state(const struct sy_server *server)
{
    const struct sy_final_upload *upload = server->final_upload;
    uint64_t announced = 0;
    enum dl_final_upload state = sy_backup_final(server->options->backup, &announced);
    if (state == DL_FINAL_UPLOAD_NONE) {
        return state;
    }
    if (!upload->is_requested || upload->was_ended != server->lifetime->ended) {
        return DL_FINAL_UPLOAD_DUE;
    }
    if (upload->outcome != DL_FINAL_UPLOAD_NONE) {
        return upload->outcome;
    }
    return upload->has_begun ? state : DL_FINAL_UPLOAD_RUNNING;
}

void sy_final_upload_request(struct sy_server *server)
{
    struct sy_core_totals totals;
    sy_core_get_totals(server->core, &totals);
    if (sy_final_upload_state(server) == DL_FINAL_UPLOAD_DUE) {
        *server->final_upload =
            (struct sy_final_upload){.is_requested = true, .was_ended = server->lifetime->ended, .joins = totals.joins};
    }
}

/* Returns DL_OK once this shard's part is durable. */
static enum dl_rc take_checkpoint(struct sy_server *server, const struct sy_core_view *view, struct dl_err *err)
{
    struct sy_final_upload *upload = server->final_upload;
    if (upload->checkpoint == 0) {
        uint64_t id = 0;
        if (server->options->shard != 0) {
            (void)sy_backup_final(server->options->backup, &id);
        }
        if (id == 0 && server->options->shard != 0) {
            return DL_AGAIN;
        }
        enum dl_rc rc = sy_checkpoint_begin_final(server, view, &id, err);
        if (rc != DL_OK) {
            return rc;
        }
        upload->checkpoint = id;
    }
    enum dl_rc rc = sy_checkpoint_await(server, upload->checkpoint);
    return rc < 0 ? dl_err_set(err, rc, "the checkpoint was not kept") : rc;
}

void sy_final_upload_tick(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_final_upload *upload = server->final_upload;
    struct sy_core_totals totals;
    struct dl_err err;
    sy_core_get_totals(server->core, &totals);
    if (upload->is_requested && !server->lifetime->ended && totals.joins != upload->joins) {
        *upload = (struct sy_final_upload){0};
        sy_backup_cancel_final(server->options->backup);
    }
    if (sy_final_upload_state(server) != DL_FINAL_UPLOAD_RUNNING || view->phase == SY_FINISHING) {
        return;
    }
    if (!sy_has_weights(server)) {
        upload->outcome = DL_FINAL_UPLOAD_DONE;
        return;
    }
    bool is_first = server->options->shard == 0;
    enum dl_rc rc = is_first || upload->has_begun ? take_checkpoint(server, view, &err) : DL_OK;
    if (rc < 0) {
        dl_warn("no checkpoint was uploaded before the stop error=\"%s\"", err.text);
        upload->outcome = DL_FINAL_UPLOAD_FAILED;
    } else if (rc == DL_OK && !upload->has_begun) {
        upload->has_begun = true;
        sy_backup_begin_final(server->options->backup, upload->checkpoint);
    }
}
