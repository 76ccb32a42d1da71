/* dl_grants: the syncers' record of a job's invitations, and the signed orders that change it.
 *
 * A grant gives a site a range of learner ids. The site's token carries only the grant's serial number, so it is
 * worthless unless the syncer has that grant. `diloco invite` and `diloco revoke` send the same order to every shard.
 * Orders are idempotent and revoking and vouching are final, so replaying one changes nothing.
 *
 * Times are seconds since 1970. Pure; any thread. */
#ifndef DL_COMMON_GRANTS_H
#define DL_COMMON_GRANTS_H

#include "common/auth/credential.h"

#define DL_GRANTS_MAX 256
#define DL_GRANT_IDS_FIRST 500 /* The lowest id of a remote learner. It leaves room for raising learners.max later. */
#define DL_GRANT_IDS_MAX 1024  /* DL_SPEC_LEARNERS_MAX */
#define DL_SITE_NAME_MAX 33    /* With the terminating zero. */
#define DL_GRANT_ORDER_BYTES 256

struct dl_grant {
    char site[DL_SITE_NAME_MAX];
    uint32_t first, learners;
    uint64_t serial; /* dl_generation_now() at its creation. */
    uint64_t expires;
    bool is_revoked;
    bool is_vouched;   /* The owner has exempted its learners from the guard's direction check. */
    bool accepts_code; /* Only in an order: its learners may run code that the owner has abandoned. */
};

struct dl_grants {
    uint32_t count;
    struct dl_grant items[DL_GRANTS_MAX]; /* Oldest first. */
};

/* A DNS label that starts with a letter. */
bool dl_site_name_is_valid(const char *name);
bool dl_grant_is_active(const struct dl_grant *grant, uint64_t now);
/* Whether it is active, and has at most four days and at most half of its lifetime left. */
bool dl_grant_expires_soon(const struct dl_grant *grant, uint64_t now);
bool dl_grant_covers(const struct dl_grant *grant, uint32_t learner);
bool dl_grant_is_named(const struct dl_grant *grant, const char *name); /* By its site, or by a learner id. */

/* The grant with this serial number, and the newest one that covers this learner id. NULL: none. */
const struct dl_grant *dl_grants_find(const struct dl_grants *grants, uint64_t serial);
const struct dl_grant *dl_grants_of_learner(const struct dl_grants *grants, uint32_t learner);

/* Sets `grant->first` to free ids, none below `learners_max`: those belong to the job's own learners. */
DL_MUST_CHECK enum dl_rc dl_grants_place(const struct dl_grants *grants, uint32_t learners_max, uint64_t now,
                                         struct dl_grant *grant, struct dl_err *err);
/* Adds, renews, vouches for or revokes a grant. DL_ECONFLICT: an active grant has some of its ids.
 * DL_EFULL: too many are active. */
DL_MUST_CHECK enum dl_rc dl_grants_put(struct dl_grants *grants, const struct dl_grant *grant, uint64_t now,
                                       struct dl_err *err);

/* One line per grant. The caller frees the text. NULL: no memory. */
char *dl_grants_text(const struct dl_grants *grants);
DL_MUST_CHECK enum dl_rc dl_grants_parse(const char *text, struct dl_grants *out, struct dl_err *err);

/* An order is safe in a URL and valid for some minutes. With a zeroed grant it only asks for the list. */
void dl_grant_order_make(const char *secret, const struct dl_grant *grant, uint64_t now,
                         char out[DL_GRANT_ORDER_BYTES]);
bool dl_grant_order_check(const char *secret, const char *text, uint64_t now, struct dl_grant *out);

#endif
