/* Finds the files of a version in the database, and reads them in order (chain.h). */
#include "syncer/store/chain.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/hash/content.h"
#include "common/mem.h"
#include "common/tape_db.h"
#include "syncer/merge/state.h"
#include "syncer/store/internal.h"

#define ROWS_WITH(columns)                                                                                             \
    "SELECT version, file, " columns " FROM commits WHERE fragment = ? AND version <= ? AND kept = 1"                  \
    " ORDER BY version DESC"

static const char *text_of(sqlite3_stmt *row, int column)
{
    const char *text = (const char *)sqlite3_column_text(row, column);
    return text == NULL ? "" : text;
}

static enum dl_rc append(struct sy_chain *chain, uint64_t version, enum dl_codec codec, const char *file,
                         struct dl_err *err)
{
    struct sy_chain_link *links = realloc(chain->links, (chain->count + 1) * sizeof *links);
    if (links == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reading fragment %" PRIu32 ": no memory", chain->fragment);
    }
    chain->links = links;
    links[chain->count] = (struct sy_chain_link){.version = version, .codec = codec};
    snprintf(links[chain->count++].file, SY_STORE_FILE_MAX, "%s", file);
    return DL_OK;
}

static void reverse(struct sy_chain *chain)
{
    for (uint32_t i = 0; i < chain->count / 2; i++) {
        struct sy_chain_link link = chain->links[i];
        chain->links[i] = chain->links[chain->count - 1 - i];
        chain->links[chain->count - 1 - i] = link;
    }
}

enum dl_rc sy_chain_find(sqlite3 *db, uint32_t fragment, uint64_t version, uint32_t skip, struct sy_chain *out,
                         struct dl_err *err)
{
    DL_AUTO_QUERY *row = NULL;
    *out = (struct sy_chain){.fragment = fragment};
    bool has_deltas = sqlite3_table_column_metadata(db, "main", "commits", "delta", NULL, NULL, NULL, NULL, NULL) == 0;
    int code = sqlite3_prepare_v2(db, has_deltas ? ROWS_WITH("delta, codec") : ROWS_WITH("'', 0"), -1, &row, NULL);
    if (code == SQLITE_OK) {
        SQL_BIND(row, SQL_INT(fragment), SQL_INT(version));
        code = sqlite3_step(row);
    }
    for (uint64_t at = version; code == SQLITE_ROW && (uint64_t)sqlite3_column_int64(row, 0) == at; at--) {
        int codec = sqlite3_column_int(row, 3);
        if (text_of(row, 1)[0] != 0 && skip-- == 0) {
            enum dl_rc rc = append(out, at, DL_CODEC_NONE, text_of(row, 1), err);
            reverse(out);
            return rc;
        }
        if (text_of(row, 2)[0] == 0 || codec < DL_CODEC_INT8 || codec > DL_CODEC_INT2) {
            break;
        }
        if (append(out, at, (enum dl_codec)codec, text_of(row, 2), err) != DL_OK) {
            return DL_ENOMEM;
        }
        code = sqlite3_step(row);
    }
    if (code != SQLITE_ROW && code != SQLITE_DONE) {
        return dl_err_set(err, DL_EIO, "finding the files of fragment %" PRIu32 ": %s", fragment, sqlite3_errmsg(db));
    }
    return dl_err_set(err, DL_ENOTFOUND, "fragment %" PRIu32 " version %" PRIu64 " is not kept any more", fragment,
                      version);
}

void sy_chain_release(struct sy_chain *chain)
{
    free(dl_take(chain->links));
    chain->count = 0;
}

uint64_t sy_chain_link_bytes(const struct sy_chain_link *link, const struct dl_fragment *fragment)
{
    return (link->codec == DL_CODEC_NONE ? SY_STORE_BLOCK_BYTES : SY_STORE_HEADER_BYTES) +
           dl_packing_bytes(dl_packing_of_delta(fragment, link->codec));
}

/* `*read` counts the files that were intact. */
static enum dl_rc read_as_stored(const struct sy_chain_source *source, const struct sy_chain *chain,
                                 struct sy_chain_target *target, uint32_t *read, struct dl_err *err)
{
    const struct sy_store_folder folder = {source->dir, source->ops != NULL ? source->ops : &sy_store_ops_real};
    uint64_t hash = 0;
    target->delta_bytes = 0;
    for (*read = 0; *read < chain->count; ++*read) {
        const struct sy_chain_link *link = &chain->links[*read];
        enum dl_rc rc = source->provide != NULL ? source->provide(source->context, chain->fragment, link, err) : DL_OK;
        if (rc == DL_OK) {
            rc = *read == 0 ? sy_store_file_read(&folder, link, target, err)
                            : sy_store_file_apply(&folder, link, target, &hash, err);
        }
        if (rc != DL_OK) {
            return rc;
        }
    }
    if (chain->count > 1 && dl_content_hash(target->parameters, target->parameters_bytes) != hash) {
        return dl_err_set(err, DL_ECORRUPT, "%s/%s: the parameters do not match their checksum", source->dir,
                          chain->links[chain->count - 1].file);
    }
    return DL_OK;
}

/* Deltas continue the momentum in the type that it was stored in, so it is converted last. */
static enum dl_rc read_links(const struct sy_chain_source *source, const struct sy_chain *chain,
                             struct sy_chain_target *target, uint32_t *read, struct dl_err *err)
{
    const struct sy_store_folder folder = {source->dir, source->ops != NULL ? source->ops : &sy_store_ops_real};
    uint64_t elements = target->parameters_bytes / sizeof(float);
    struct sy_chain_target stored = *target;
    struct dl_err ignored;
    target->was_compacted = false;
    enum dl_rc rc = read_as_stored(source, chain, target, read, err);
    if (rc != DL_EINVAL || *read != 0 || sy_store_file_state_bytes(&folder, chain->links, &stored, &ignored) != DL_OK ||
        !sy_outer_state_needs_compacting(elements, stored.state_bytes, target->state_bytes)) {
        return rc;
    }
    DL_AUTO_FREE void *state = stored.state = dl_alloc_aligned(stored.state_bytes);
    if (state == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reading fragment %" PRIu32 ": no memory", target->fragment);
    }
    rc = read_as_stored(source, chain, &stored, read, err);
    if (rc == DL_OK) {
        sy_outer_state_compact(elements, state, target->state);
        target->delta_bytes = stored.delta_bytes;
        target->was_compacted = true;
    }
    return rc;
}

enum dl_rc sy_chain_read(const struct sy_chain_source *source, struct sy_chain_target *target, struct dl_err *err)
{
    SY_AUTO_CHAIN shortest = {0}, longer = {0};
    uint32_t read = 0;
    enum dl_rc rc = sy_chain_find(source->db, target->fragment, target->version, 0, &shortest, err);
    if (rc != DL_OK) {
        return err->rc = rc == DL_ENOTFOUND ? DL_ECORRUPT : rc;
    }
    rc = read_links(source, &shortest, target, &read, err);
    struct dl_err second;
    if (rc == DL_ECORRUPT && read == 0 &&
        sy_chain_find(source->db, target->fragment, target->version, 1, &longer, &second) == DL_OK &&
        read_links(source, &longer, target, &read, &second) == DL_OK) {
        return DL_OK;
    }
    return rc;
}
