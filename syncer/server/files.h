/* Small files in the state folder. */
#ifndef SY_SERVER_FILES_H
#define SY_SERVER_FILES_H

#include "syncer/server/process.h"

struct sy_files {
    uint32_t writes_pending; /* Small writes that the pipeline has, beside rounds. */
};

/* Gives a small write to the pipeline. Its data are freed when it is done, or here if there is no memory (false). */
bool sy_server_submit_write(struct sy_server *server, const struct sy_record *record);
void sy_server_write_done(struct sy_server *server, struct sy_task *task);
/* Has the commit thread replace a file of the state folder; a failure is only logged. `name` must be a constant.
 * False: no memory, or `text` is NULL. */
bool sy_server_submit_file(struct sy_server *server, const char *name, const char *text);
/* Replaces a file of the state folder. Any thread, but one at a time for each file. */
DL_MUST_CHECK enum dl_rc sy_server_write_file(const char *folder, const char *name, const char *text,
                                              struct dl_err *err);

#endif
