/* Who holds the job's essential training state (common/wire/handover.h), and what a joiner that still lacks it can
 * expect. This is a part of sy_peers. */
#ifndef DL_SYNCER_CORE_PEERS_STATE_H
#define DL_SYNCER_CORE_PEERS_STATE_H

#include "syncer/core/members/peers.h"

/* Takes the confirmation in a HELLO or HEARTBEAT. */
void sy_peers_confirm(struct sy_peers *peers, uint32_t m, struct dl_handover handover);
/* Whether joiners may be sent to it. One that lacks the state is a donor only if nobody has it. */
bool sy_peers_may_donate(const struct sy_peers *peers, uint32_t m);
/* Answers a learner that asks for peers again. Their weights need not be current, since it takes none. */
void sy_peers_answer(const struct sy_peers *peers, uint32_t asker, struct dl_wire_peers *out);

bool sy_peers_holds_state(const struct sy_peers *peers, uint32_t m);
/* It has not confirmed the state, although that may exist elsewhere. The core does not know about the store. */
bool sy_peers_lacks_state(const struct sy_peers *peers, uint32_t m, bool has_job_trained);
/* It is connected and has declared a pause, or has been in one step for much longer than usual. */
bool sy_peers_is_idle(const struct sy_peers *peers, uint32_t m);

#endif
