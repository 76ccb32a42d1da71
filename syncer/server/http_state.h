/* The connections that are no WebSockets, and their answers. http.c owns this; the modules before it only read. */
#ifndef SY_SERVER_HTTP_STATE_H
#define SY_SERVER_HTTP_STATE_H

#include <sys/queue.h>

#include "common/net/conn_limit.h"
#include "common/page/page.h"

struct sy_http {
    struct dl_conn_limit visitors;
    uint32_t answers_pending;                              /* Answers that are not sent yet, */
    size_t answer_bytes;                                   /* how long the longer ones are together, */
    TAILQ_HEAD(sy_http_sessions, sy_http_session) answers; /* and those, the oldest first. */
    uint32_t zones_digest; /* The last table of zones that was taken; 0: there was none. */
    char page_policy[DL_PAGE_POLICY_MAX];
};

#endif
