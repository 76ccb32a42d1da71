/* Passes BOOKMARK messages between learners and the store (syncer/store/bookmarks.h). */
#ifndef SY_SERVER_BOOKMARKS_H
#define SY_SERVER_BOOKMARKS_H

#include "syncer/server/process.h"

/* Answers a request, or takes a part of a learner's bookmark. An error ends the connection. */
DL_MUST_CHECK enum dl_rc sy_bookmarks_on_message(struct sy_conn *conn, const struct dl_wire_bookmark *bookmark,
                                                 struct dl_err *err);

#endif
