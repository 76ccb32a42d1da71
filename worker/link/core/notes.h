/* The log lines of wk_link. Owns link->notes. */
#ifndef DL_WORKER_LINK_CORE_NOTES_H
#define DL_WORKER_LINK_CORE_NOTES_H

#include "worker/link/core/state.h"

/* `level` is as in common/log.h. The oldest line gives way when the queue is full. */
void wk_note(struct wk_link *link, int level, const char *fmt, ...) DL_PRINTF(3, 4);

#endif
