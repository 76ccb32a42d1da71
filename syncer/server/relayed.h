/* The updates of a learner behind a site's relay (common/wire/relay.h). They are planned as for any learner, but only
 * announced. The relay asks for the data that it lacks. */
#ifndef SY_SERVER_RELAYED_H
#define SY_SERVER_RELAYED_H

#include "syncer/server/process.h"

/* Returns whether the update is only to be announced, and then marks it and keeps `frames`. */
bool sy_relayed_announce(struct sy_conn *conn, struct sy_frames *frames, struct dl_wire_update *update);
/* Whether the next update has to wait until the relay is done with an earlier one. */
bool sy_relayed_is_busy(const struct sy_conn *conn);
/* Call at every tick. Returns whether the relay has left its announcements unanswered for `timeout_ns` beyond the time
 * that their data may take. They keep old versions in memory, so the connection must then end. */
bool sy_relayed_is_overdue(struct sy_conn *conn, int64_t now_ns, int64_t timeout_ns);
DL_MUST_CHECK enum dl_rc sy_relayed_on_answer(struct sy_conn *conn, const struct dl_wire_held *answer,
                                              struct dl_err *err);
/* Begins to send data that the relay has asked for, and fills in their UPDATE. False: it has asked for none. */
bool sy_relayed_begin_supply(struct sy_conn *conn, struct dl_wire_update *update);

#endif
