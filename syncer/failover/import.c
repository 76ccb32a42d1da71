/* Writes, confirms and discards the provisional state folder of a replacement syncer (see import.h). */
#include "syncer/failover/import.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "common/grants_file.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/spec/rule.h"

#define PROVISIONAL_FILE "takeover"
#define CONFIRMED_FILE "taken-over"

static enum dl_rc put_file(const char *state_dir, const char *name, const char *text, struct dl_err *err)
{
    char path[PATH_MAX];
    return text != NULL ? dl_atomic_file_put(dl_path_join(state_dir, name, path), text, strlen(text), err) : DL_OK;
}

static enum dl_rc remove_file(const char *state_dir, const char *name, struct dl_err *err)
{
    char path[PATH_MAX];
    if (unlink(dl_path_join(state_dir, name, path)) != 0 && errno != ENOENT) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "removing %s", path);
    }
    return dl_path_sync(state_dir, err);
}

static enum dl_rc write_tape(const struct sy_store_options *options, const struct sy_failover_record *record,
                             uint32_t terms, struct dl_err *err)
{
    const struct sy_ledger_state *ledger = &record->ledger;
    const struct sy_ledger_changes changes = {.leases = ledger->leases,
                                              .lease_count = ledger->lease_count,
                                              .ranges_changed = true,
                                              .ranges = ledger->ranges,
                                              .range_count = ledger->range_count};
    const struct sy_store_origin origin = {.json = record->origin,
                                           .data = record->data,
                                           .run = record->run,
                                           .epoch = record->epoch + (uint64_t)SY_STORE_EPOCH_GAP * DL_MAX(terms, 1u),
                                           .next_lease = ledger->next_lease,
                                           .positions = ledger->positions};
    struct sy_store *store = NULL;
    enum dl_rc rc = sy_store_open(options, &store, err);
    if (rc == DL_OK && record->epoch != 0) {
        rc = sy_store_save(store, &record->totals, record->members, record->member_count, err);
        rc = rc == DL_OK ? sy_store_write_ledger(store, &changes, err) : rc;
    }
    rc = rc == DL_OK ? sy_store_import_origin(store, &origin, err) : rc;
    sy_store_close(store);
    return rc;
}

enum dl_rc sy_import(const char *state_dir, struct dl_spec *spec, const struct sy_failover_record *record,
                     uint32_t terms, struct dl_err *err)
{
    const struct sy_store_options options = {.dir = state_dir, .job = spec->name, .shard = record->shard};
    enum dl_rc rc = record->epoch != 0 ? dl_rule_adopt(spec, &(struct dl_spec){.sync = record->sync}, err) : DL_OK;
    if (rc == DL_OK && dl_make_folders(state_dir, 0750) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "creating %s", state_dir);
    }
    rc = rc == DL_OK ? put_file(state_dir, PROVISIONAL_FILE, "", err) : rc;
    rc = rc == DL_OK ? put_file(state_dir, SY_GENERATIONS_FILE, record->generations, err) : rc;
    rc = rc == DL_OK ? put_file(state_dir, DL_GRANTS_FILE, record->invitations, err) : rc;
    rc = rc == DL_OK ? write_tape(&options, record, terms, err) : rc;
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "taking over from the lost syncer");
}

enum dl_rc sy_import_confirm(const char *state_dir, struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    if (rename(dl_path_join(state_dir, PROVISIONAL_FILE, from), dl_path_join(state_dir, CONFIRMED_FILE, to)) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "renaming %s", from);
    }
    return dl_path_sync(state_dir, err);
}

bool sy_import_is_confirmed(const char *state_dir)
{
    char path[PATH_MAX];
    return access(dl_path_join(state_dir, CONFIRMED_FILE, path), F_OK) == 0;
}

/* The next opening of the store removes the files of versions, since the new database does not name them. */
enum dl_rc sy_import_discard(const char *state_dir, struct dl_err *err)
{
    static const char *const names[] = {"tape.db",           "tape.db-wal",  "tape.db-shm",
                                        SY_GENERATIONS_FILE, DL_GRANTS_FILE, PROVISIONAL_FILE};
    char path[PATH_MAX];
    bool is_provisional = access(dl_path_join(state_dir, PROVISIONAL_FILE, path), F_OK) == 0;
    enum dl_rc rc = DL_OK;
    for (size_t i = 0; rc == DL_OK && is_provisional && i < DL_COUNT_OF(names); i++) {
        rc = remove_file(state_dir, names[i], err);
    }
    return rc;
}
