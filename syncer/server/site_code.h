/* sy_site_code: compares the code of a site's learners with the owner's, and keeps abandoned code out of the job
 * (syncer/core/members/abandoned.h). Every shard decides for itself, since a running learner reconnects to each of
 * them. Network thread only. */
#ifndef SY_SERVER_SITE_CODE_H
#define SY_SERVER_SITE_CODE_H

#include "syncer/core/members/abandoned.h"
#include "syncer/server/process.h"

struct sy_site_code {
    uint64_t digests[DL_GRANT_IDS_MAX]; /* By learner id: that of its script; 0: unknown. */
    struct sy_abandoned abandoned;
    uint64_t changes; /* How often that list was stored. */
    bool is_unsaved;
};

DL_MUST_CHECK enum dl_rc sy_site_code_open(struct sy_server *server, struct dl_err *err);
void sy_site_code_joined(struct sy_server *server, uint32_t learner, const char *trainer); /* As in its HELLO. */
void sy_site_code_tick(struct sy_server *server, uint64_t tokens);
DL_MUST_CHECK enum dl_rc sy_site_code_accept(struct sy_server *server, uint64_t invitation, struct dl_err *err);

/* Returns false if a learner of this invitation has to wait with that code. `refuse` then says why. */
bool sy_site_code_admits(const struct sy_server *server, const struct dl_grant *grant, const char *trainer,
                         struct dl_wire_refuse *refuse);
bool sy_site_code_is_abandoned(const struct sy_conn *conn); /* It has become so since this site's learner joined. */
/* Whether the owner has learners whose code is known, and none of them runs this learner's. */
bool sy_site_code_is_foreign(const struct sy_conn *conn);

#endif
