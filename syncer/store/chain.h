/* sy_chain: reads a version from a state folder. A version is stored whole, as a delta on its predecessor
 * (syncer/merge/stream.h), or both. So reading it takes a chain of files: a whole one, and the deltas since.
 *
 * Works on any connection to the folder's database, also a read-only one to an older schema. Does I/O. */
#ifndef DL_SYNCER_STORE_CHAIN_H
#define DL_SYNCER_STORE_CHAIN_H

#include <sqlite3.h>

#include "syncer/store/store.h"

struct sy_chain_link {
    uint64_t version;
    enum dl_codec codec; /* DL_CODEC_NONE for the whole file that begins the chain. */
    char file[SY_STORE_FILE_MAX];
};

struct sy_chain {
    uint32_t fragment, count;
    struct sy_chain_link *links; /* In ascending order of versions. */
};

struct sy_chain_source {
    sqlite3 *db;
    const char *dir;
    const struct sy_store_ops *ops; /* NULL: the real ones. */
    /* Optional: called before each file is read, to put it into `dir`. */
    enum dl_rc (*provide)(void *context, uint32_t fragment, const struct sy_chain_link *link, struct dl_err *err);
    void *context;
};

struct sy_chain_target {
    uint32_t fragment;
    uint64_t version;
    void *parameters, *state; /* The sizes must be those that were committed. `state` may be NULL, with 0 bytes. */
    uint64_t parameters_bytes, state_bytes;
    uint64_t delta_bytes; /* Result: how much was read on top of the whole file. */
    bool was_compacted;   /* Result: the stored momentum is in float32, and `state` has it rounded (merge/state.h). */
};

/* Finds the shortest chain of a version, or with `skip` one that begins at an earlier whole file. DL_ENOTFOUND: none is
 * kept. Release the chain after an error, too. */
DL_MUST_CHECK enum dl_rc sy_chain_find(sqlite3 *db, uint32_t fragment, uint64_t version, uint32_t skip,
                                       struct sy_chain *out, struct dl_err *err);
void sy_chain_release(struct sy_chain *chain);
#define SY_AUTO_CHAIN __attribute__((cleanup(sy_chain_release))) struct sy_chain

/* How much of a link's file the parameters take. A whole file has the optimizer's state after that. */
uint64_t sy_chain_link_bytes(const struct sy_chain_link *link, const struct dl_fragment *fragment);

/* Reads and verifies a version. If the whole file is damaged, it begins with the one before. DL_ECORRUPT: a file is
 * missing or damaged, or the version is no longer kept. DL_EINVAL: the sizes differ. */
DL_MUST_CHECK enum dl_rc sy_chain_read(const struct sy_chain_source *source, struct sy_chain_target *target,
                                       struct dl_err *err);

#endif
