/* Serves POST /artifacts/VERB to the job's own learners (common/artifacts.h). http.c moves the bytes. */
#ifndef SY_SERVER_ARTIFACTS_H
#define SY_SERVER_ARTIFACTS_H

#include "syncer/server/process.h"

#define SY_ARTIFACTS_PATH "/artifacts/"

struct sy_artifact_call { /* One request. Zeroed when there is none. */
    struct lws *wsi;
    struct sy_artifact_task *task;
    uint64_t bytes_left; /* So much of its body is still to come. */
    /* The response. The connection gets a writable callback once the body has arrived and `status` is set. */
    unsigned status;
    char *body; /* NULL: no memory. */
    size_t size;
};

/* Leaves server->artifacts NULL unless the options ask for them. */
DL_MUST_CHECK enum dl_rc sy_artifacts_open(struct sy_server *server, void (*wake)(void *), struct dl_err *err);
void sy_artifacts_stop(struct sy_server *server);  /* Before the connections are closed, */
void sy_artifacts_close(struct sy_server *server); /* and after. */

void sy_artifacts_on_request(struct sy_server *server, struct lws *wsi, const char *verb,
                             struct sy_artifact_call *call);
void sy_artifacts_on_body(struct sy_server *server, struct sy_artifact_call *call, const void *bytes, size_t size);
/* The response has been taken, or the connection is gone. */
void sy_artifacts_end_call(struct sy_server *server, struct sy_artifact_call *call);
/* Call when the queue wakes the loop, and when a long response has been sent. */
void sy_artifacts_take_results(struct sy_server *server);

/* Asks that learner to leave and store its optimizer state. */
void sy_artifacts_ask_keeper(struct sy_server *server, uint32_t learner);
enum dl_keeping_phase sy_artifacts_keeping_phase(const struct sy_server *server); /* Does not look for room. */
struct dl_keeping sy_artifacts_keeping(const struct sy_server *server);
void sy_artifacts_list_installing(const struct sy_server *server, char *out, size_t size); /* As in dl_job_status. */
/* Returns the warning for /status, or "". */
const char *sy_artifacts_warning(const struct sy_server *server);

#endif
