/* Checkpoints of all shards and learners. */
#ifndef SY_SERVER_CHECKPOINT_H
#define SY_SERVER_CHECKPOINT_H

#include "common/status/status.h"
#include "syncer/server/incoming.h"
#include "syncer/server/process.h"

#define SY_CUT_PUSHES_MAX 65536 /* Pushes on their way that one checkpoint can hold. */

DL_MUST_CHECK enum dl_rc sy_checkpoints_open(struct sy_server *server, struct dl_err *err);
void sy_checkpoints_close(struct sy_server *server);
/* Three actions of the core. */
void sy_checkpoint_cut(struct sy_server *server, uint64_t id);
uint64_t sy_checkpoint_tokens(const struct sy_server *server, uint64_t id); /* Those of this shard's part, or 0. */
void sy_checkpoint_learner(struct sy_server *server, uint32_t member, const struct dl_wire_marker *marker);
void sy_checkpoint_closed(struct sy_server *server, uint64_t id);
/* A push has arrived whole. If it was on its way when a checkpoint was made, it belongs to the checkpoint. */
void sy_checkpoint_in_flight(struct sy_server *server, const struct sy_incoming *push);
/* Call every second or so: makes the checkpoints that are due, and records how good the others are. */
void sy_checkpoints_tick(struct sy_server *server, const struct sy_core_view *view);
/* Updates the verdicts at once, so that no warning about this evaluation advises a checkpoint that it has rejected. */
void sy_checkpoints_on_evaluation(struct sy_server *server);
/* Begins a checkpoint. `*id` is that of another shard's checkpoint, or 0 for a new one, and then gets its id.
 * DL_EINVAL: it cannot be made now, or its name is no good. */
DL_MUST_CHECK enum dl_rc sy_checkpoint_begin(struct sy_server *server, const char *name, uint64_t *id,
                                             struct dl_err *err);
/* The same for a planned stop, also after the job's end. Shard 0 returns its newest checkpoint if that is current. */
DL_MUST_CHECK enum dl_rc sy_checkpoint_begin_final(struct sy_server *server, const struct sy_core_view *view,
                                                   uint64_t *id, struct dl_err *err);
/* Has shard 0 make an automatic checkpoint soon, unless it has one of the present weights. */
void sy_checkpoint_before_edit(struct sy_server *server);
/* Call when the event loop has ended. Saves the last verdicts, and makes a checkpoint if the job has come to rest. */
void sy_checkpoints_leave(struct sy_server *server);
/* DL_OK once the checkpoint is durable, DL_AGAIN until then, and DL_ENOTFOUND if it was not kept. */
enum dl_rc sy_checkpoint_await(const struct sy_server *server, uint64_t id);
/* Removes a checkpoint from the volume and from the bucket. */
DL_MUST_CHECK enum dl_rc sy_checkpoint_remove(struct sy_server *server, uint64_t id, struct dl_err *err);
/* Replaces the list of checkpoints that retention spares: ids with commas between them, or none. */
DL_MUST_CHECK enum dl_rc sy_checkpoints_keep(struct sy_server *server, const char *ids, struct dl_err *err);
void sy_checkpoints_status(const struct sy_server *server, struct dl_job_status *status);
char *sy_checkpoints_json(struct sy_server *server); /* The caller frees the text. NULL: no memory. */
/* Adds the array `checkpoints` to the object that is open, as the history has it. */
void sy_checkpoints_write(const struct sy_server *server, struct dl_json_out *out);

#endif
