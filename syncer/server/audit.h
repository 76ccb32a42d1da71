/* Feeds the audit (syncer/core/report/audit.h) and keeps it in the state folder. Only shard 0 audits, since it has the
 * ledger and every learner reports to it. */
#ifndef SY_SERVER_AUDIT_H
#define SY_SERVER_AUDIT_H

#include "common/status/audit.h"
#include "common/status/warnings.h"
#include "syncer/server/process.h"

DL_MUST_CHECK enum dl_rc sy_auditor_open(struct sy_server *server, struct dl_err *err);
void sy_auditor_leave(struct sy_server *server); /* The process ends: saves at once. No task may write any more. */
void sy_auditor_close(struct sy_server *server);

void sy_auditor_joined(struct sy_conn *conn);
void sy_auditor_confirmed(struct sy_conn *conn, struct dl_handover handover);
void sy_auditor_take(struct sy_conn *conn, const struct dl_tape_entry *entry);
/* Call some times a second: logs new warnings, and saves what has changed. */
void sy_auditor_tick(struct sy_server *server, const struct sy_core_view *view);
/* Leaves `out` as it is on other shards. */
void sy_auditor_status(const struct sy_server *server, const struct sy_core_view *view, struct dl_audit *out);

/* The learners' warnings are not stored, because each new connection repeats them. */
void sy_auditor_warned(struct sy_conn *conn, const char *site, const char *text);
const struct dl_warnings *sy_auditor_warnings(const struct sy_server *server);
/* Takes the text of a status or a history, which may be NULL. Returns it with only this site's warnings, and without
 * what follows them, since those can quote the owner's code. */
char *sy_auditor_for_site(const struct sy_server *server, const char *site, char *text);

/* The learning rate that the learners have reported last; NaN: none has. */
double sy_auditor_rate(const struct sy_server *server, const struct sy_core_view *view);

#endif
