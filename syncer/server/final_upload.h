/* The checkpoint that a syncer uploads before a planned stop, so that the job can continue elsewhere without loss. */
#ifndef SY_SERVER_FINAL_UPLOAD_H
#define SY_SERVER_FINAL_UPLOAD_H

#include "syncer/server/process.h"

struct sy_final_upload {
    bool is_requested, has_begun;
    bool was_ended;               /* The job had ended when it was requested. */
    uint64_t joins;               /* The job's count at that time. */
    uint64_t checkpoint;          /* 0: not taken yet. */
    enum dl_final_upload outcome; /* Set if the uploader is not needed to tell. */
};

/* May be repeated. All shards need the request. It lapses when a learner joins, since the job then goes on. */
void sy_final_upload_request(struct sy_server *server);
void sy_final_upload_tick(struct sy_server *server, const struct sy_core_view *view);
enum dl_final_upload sy_final_upload_state(const struct sy_server *server);

#endif
