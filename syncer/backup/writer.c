/* Reads, takes, renews and releases the lease on a bucket folder (see writer.h). */
#include "syncer/backup/writer.h"

#include <string.h>

#include "common/auth/credential.h"
#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"
#include "common/text/json.h"

#define LEASE "writer.json"
#define LEASE_BYTES_MAX 4096
#define RENEWALS_PER_TERM 3
#define RENEWAL_MIN_NS DL_NS_PER_SECOND
#define RENEWAL_MAX_NS (30 * DL_NS_PER_SECOND)
#define CLOCK_SKEW_NS (300 * DL_NS_PER_SECOND) /* A lease that expired longer ago than this need not be watched. */

void sy_writer_init(struct sy_writer *writer, const struct dl_bucket *bucket, const struct dl_spec *spec,
                    uint32_t shard, const char *state_dir, const char *secret)
{
    char mac[DL_MAC_BYTES];
    dl_mac(secret, "diloco bucket writer", mac);
    mac[15] = 0; /* 60 bits. */
    int64_t renewal_ns = DL_MIN(DL_MAX((int64_t)(spec->sync.timeout_seconds * 1e9), RENEWAL_MIN_NS), RENEWAL_MAX_NS);
    *writer =
        (struct sy_writer){.bucket = *bucket,
                           .state_dir = state_dir,
                           .shard = shard,
                           .own = {.job = strtoull(mac, NULL, 16) | 1, .term_ns = RENEWALS_PER_TERM * renewal_ns}};
}

/* A damaged object counts as no lease. Its holder, if there is one, writes it again. */
static enum dl_rc read_record(const struct sy_writer *writer, struct sy_writer_record *out, struct dl_err *err)
{
    struct dl_buf text;
    struct dl_err ignored;
    cJSON *root = NULL;
    dl_buf_init(&text, LEASE_BYTES_MAX);
    enum dl_rc rc = dl_bucket_read(&writer->bucket, LEASE, &text, err);
    *out = (struct sy_writer_record){0};
    if (rc == DL_OK && text.size > 0 && dl_json_parse(text.data, text.size, &root, &ignored) == DL_OK) {
        uint64_t term_ns = DL_MIN(dl_json_u64(root, "termNs", 0), (uint64_t)(RENEWALS_PER_TERM * RENEWAL_MAX_NS));
        *out = (struct sy_writer_record){.job = dl_json_u64(root, "job", 0),
                                         .opening = dl_json_u64(root, "opening", 0),
                                         .written_ns = (int64_t)(dl_json_u64(root, "writtenNs", 0) & INT64_MAX),
                                         .term_ns = (int64_t)term_ns,
                                         .final = dl_json_u64(root, "final", 0),
                                         .is_released = dl_json_bool(root, "released", false)};
    }
    cJSON_Delete(root);
    dl_buf_release(&text);
    return rc;
}

static enum dl_rc write_record(struct sy_writer *writer, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_json_out out;
    writer->own.written_ns = dl_wall_ns();
    writer->due_ns = dl_now_ns() + writer->own.term_ns / RENEWALS_PER_TERM;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_u64(&out, "job", writer->own.job);
    dl_json_put_u64(&out, "opening", writer->own.opening);
    dl_json_put_i64(&out, "writtenNs", writer->own.written_ns);
    dl_json_put_i64(&out, "termNs", writer->own.term_ns);
    dl_json_put_u64(&out, "final", writer->own.final);
    dl_json_put_bool(&out, "released", writer->own.is_released);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the bucket's lease");
    }
    enum dl_rc rc = dl_atomic_file_put(dl_path_join(writer->state_dir, LEASE, path), text, strlen(text), err);
    rc = rc == DL_OK ? dl_bucket_put(&writer->bucket, path, LEASE, err) : rc;
    unlink(path);
    return rc;
}

enum dl_rc sy_writer_look(struct sy_writer *writer, struct dl_err *err)
{
    struct sy_writer_record record, before = writer->seen;
    enum dl_rc rc = read_record(writer, &record, err);
    if (rc != DL_OK) {
        return rc;
    }
    bool has_changed = record.written_ns != before.written_ns || record.opening != before.opening;
    writer->stale_opening = before.job == 0 && record.final != 0 ? record.opening : writer->stale_opening;
    record.final = record.opening == writer->stale_opening ? 0 : record.final;
    writer->seen = record;
    writer->seen_since_ns = has_changed ? dl_now_ns() : writer->seen_since_ns;
    bool is_ours = record.job == writer->own.job && (writer->shard != 0 || record.opening == writer->own.opening);
    writer->is_held = writer->is_held && (is_ours || record.job == 0);
    if (record.job == 0) {
        return dl_bucket_check_exists(&writer->bucket, err);
    }
    bool has_expired = dl_now_ns() - writer->seen_since_ns > record.term_ns ||
                       dl_wall_ns() - record.written_ns > record.term_ns + CLOCK_SKEW_NS;
    writer->is_contested =
        !is_ours && !record.is_released && !has_expired && (writer->is_contested || (has_changed && before.job != 0));
    if (writer->is_contested) {
        return dl_err_set(err, DL_ECONFLICT, "another run is writing to %s: change bucket.url or the job's name",
                          writer->bucket.url);
    }
    return is_ours || record.is_released || has_expired ? DL_OK : DL_AGAIN;
}

enum dl_rc sy_writer_take(struct sy_writer *writer, struct dl_err *err)
{
    if (writer->shard != 0) {
        return writer->seen.job == writer->own.job ? DL_OK : DL_AGAIN;
    }
    bool is_current = writer->is_held && writer->seen.job != 0 && writer->seen.final == writer->own.final;
    enum dl_rc rc = is_current ? DL_OK : write_record(writer, err);
    writer->is_held = writer->is_held || rc == DL_OK;
    return rc;
}

bool sy_writer_renew(struct sy_writer *writer)
{
    struct dl_err err;
    if (!writer->is_held || dl_now_ns() < writer->due_ns) {
        return true;
    }
    enum dl_rc rc = sy_writer_look(writer, &err);
    rc = rc == DL_OK && writer->is_held ? write_record(writer, &err) : rc;
    if (rc < 0) {
        writer->due_ns = dl_now_ns() + writer->own.term_ns / RENEWALS_PER_TERM;
        dl_warn("the bucket's lease was not renewed error=\"%s\"", err.text);
    }
    return writer->is_held;
}

void sy_writer_release(struct sy_writer *writer)
{
    writer->own.is_released = true;
    writer->due_ns = 0;
    (void)sy_writer_renew(writer);
}
