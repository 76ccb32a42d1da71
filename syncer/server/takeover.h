/* sy_takeover: how a replacement syncer gets its state from the learners (syncer/failover/election.h).
 *
 * The process serves twice. First it runs without a state folder, admits nobody, and holds the election. Then it
 * imports the newest record and starts as usual, except that its first weights come from the elected learner.
 * Network thread only. */
#ifndef SY_SERVER_TAKEOVER_H
#define SY_SERVER_TAKEOVER_H

#include "syncer/server/process.h"

/* Sets `*out` if this process has to take over, and otherwise leaves it NULL. */
DL_MUST_CHECK enum dl_rc sy_takeover_new(const struct sy_server_options *options, struct sy_takeover **out,
                                         struct dl_err *err);
void sy_takeover_free(struct sy_takeover *takeover);

/* Messages during the election. The connection stays open, and unanswered, until the election is over. */
void sy_takeover_on_hello(struct sy_conn *conn, const struct dl_wire_hello *hello);
DL_MUST_CHECK enum dl_rc sy_takeover_on_record(struct sy_conn *conn, const struct dl_wire_record *part,
                                               struct dl_err *err);
bool sy_takeover_is_decided(const struct sy_takeover *takeover, int64_t now_ns);

/* Call after the election. Fills the state folder, unless nobody had weights or the bucket knows more. */
DL_MUST_CHECK enum dl_rc sy_takeover_import(struct sy_takeover *takeover, struct dl_err *err);

/* The remaining functions do nothing in a process that has imported nothing. */
void sy_takeover_configure(const struct sy_server *server, struct sy_core_config *config);
/* Call when a first version is durable, before the core is told. */
void sy_takeover_on_seed(struct sy_server *server, const char *uid);
/* Whether no learner with weights has been connected for so long that a new election is needed. */
bool sy_takeover_is_stuck(struct sy_server *server);
/* Returns the warning for /status, or "". */
const char *sy_takeover_warning(const struct sy_server *server);

#endif
