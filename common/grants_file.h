/* The file in which a shard keeps its grants (auth/grants.h), for changes while no syncer runs. Does I/O. */
#ifndef DL_COMMON_GRANTS_FILE_H
#define DL_COMMON_GRANTS_FILE_H

#include <stdio.h>

#include "common/auth/grants.h"

#define DL_GRANTS_FILE "invitations"

/* A state folder without the file has no grants. */
DL_MUST_CHECK enum dl_rc dl_grants_load(const char *state_dir, struct dl_grants *out, struct dl_err *err);
/* Revokes the grants that `name` selects (dl_grant_is_named), and prints a line for each to `report` unless that is
 * NULL. DL_ENOTFOUND: it selects none. */
DL_MUST_CHECK enum dl_rc dl_grants_revoke_stored(const char *state_dir, const char *name, FILE *report,
                                                 struct dl_err *err);
void dl_grant_print_revoked(const struct dl_grant *grant, FILE *report);

#endif
