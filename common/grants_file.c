/* Reads and changes a shard's file of grants (grants_file.h). */
#include "common/grants_file.h"

#include <limits.h>
#include <string.h>

#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define FILE_BYTES_MAX (1u << 20)

enum dl_rc dl_grants_load(const char *state_dir, struct dl_grants *out, struct dl_err *err)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    out->count = 0;
    enum dl_rc rc = dl_file_read(dl_path_join(state_dir, DL_GRANTS_FILE, path), FILE_BYTES_MAX, &text, &size, err);
    rc = rc == DL_OK ? dl_grants_parse(text, out, err) : rc;
    return rc == DL_OK || rc == DL_ENOTFOUND ? DL_OK
                                             : dl_err_wrap(err, "%s (removing it revokes all invitations)", path);
}

void dl_grant_print_revoked(const struct dl_grant *grant, FILE *report)
{
    fprintf(report, "revoked: site %s, learners %u-%u\n", grant->site, grant->first,
            grant->first + grant->learners - 1);
}

enum dl_rc dl_grants_revoke_stored(const char *state_dir, const char *name, FILE *report, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_grants grants;
    uint32_t count = 0;
    if (dl_grants_load(state_dir, &grants, err) != DL_OK) {
        return err->rc;
    }
    for (uint32_t i = 0; i < grants.count; i++) {
        count += dl_grant_is_named(&grants.items[i], name);
        grants.items[i].is_revoked |= dl_grant_is_named(&grants.items[i], name);
    }
    if (count == 0) {
        return dl_err_set(err, DL_ENOTFOUND, "there is no invitation for '%s'", name);
    }
    DL_AUTO_FREE char *text = dl_grants_text(&grants);
    enum dl_rc rc = text != NULL
                        ? dl_atomic_file_put(dl_path_join(state_dir, DL_GRANTS_FILE, path), text, strlen(text), err)
                        : dl_err_set(err, DL_ENOMEM, "no memory to save the invitations");
    for (uint32_t i = 0; rc == DL_OK && report != NULL && i < grants.count; i++) {
        if (dl_grant_is_named(&grants.items[i], name)) {
            dl_grant_print_revoked(&grants.items[i], report);
        }
    }
    return rc;
}
