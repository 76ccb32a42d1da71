/* Reads, takes, renews and releases the lease on a bucket folder (see writer.h). */
#include "syncer/backup/writer.h"

#include <inttypes.h>
#include <string.h>

#include "common/auth/credential.h"
#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/text/json.h"
#include "common/text/record.h"
#include "syncer/backup/backup.h"

#define LEASE "writer.json"
#define LEASE_BYTES_MAX 4096
#define RENEWALS_PER_LEASE 3
#define DURATION_MAX_NS (SY_BUCKET_LEASE_SECONDS_MAX * DL_NS_PER_SECOND)
#define CLOCK_SKEW_NS (300 * DL_NS_PER_SECOND) /* A lease that expired longer ago than this need not be watched. */

/* clang-format off */
#define DL_RECORD struct sy_writer_record
static const struct dl_record_field lease_record = DL_TABLE(
    DL_VALUE("job", job), DL_VALUE("opening", opening), DL_VALUE("term", term), DL_VALUE("writtenNs", written_ns),
    DL_VALUE("termNs", duration_ns), DL_VALUE("final", final), DL_VALUE("released", is_released));
#undef DL_RECORD
/* clang-format on */

void sy_writer_init(struct sy_writer *writer, const struct dl_bucket *bucket, uint32_t lease_seconds, uint32_t shard,
                    const char *state_dir, const char *secret)
{
    char mac[DL_MAC_BYTES];
    dl_mac(secret, "diloco bucket writer", mac);
    mac[15] = 0; /* 60 bits. */
    *writer = (struct sy_writer){
        .bucket = *bucket,
        .state_dir = state_dir,
        .shard = shard,
        .own = {.job = strtoull(mac, NULL, 16) | 1, .duration_ns = lease_seconds * DL_NS_PER_SECOND}};
}

static enum dl_rc read_once(const struct sy_writer *writer, const char *name, struct sy_writer_record *out,
                            struct dl_err *err)
{
    struct dl_buf text;
    struct dl_err ignored;
    cJSON *root = NULL;
    dl_buf_init(&text, LEASE_BYTES_MAX);
    enum dl_rc rc = dl_bucket_read(&writer->bucket, name, &text, err);
    *out = (struct sy_writer_record){0};
    if (rc == DL_OK && text.size > 0 && dl_json_parse(text.data, text.size, &root, &ignored) == DL_OK) {
        dl_record_parse(&lease_record, root, out);
        out->duration_ns = DL_MIN(out->duration_ns, DURATION_MAX_NS);
    }
    cJSON_Delete(root);
    dl_buf_release(&text);
    return rc;
}

/* Some stores return part of an object while it is rewritten. One that stays damaged counts as missing, and its holder,
 * if there is one, writes it again. */
static enum dl_rc read_record(const struct sy_writer *writer, const char *name, struct sy_writer_record *out,
                              struct dl_err *err)
{
    enum dl_rc rc = read_once(writer, name, out, err);
    return rc == DL_OK && out->job == 0 ? read_once(writer, name, out, err) : rc;
}

static enum dl_rc write_record(const struct sy_writer *writer, const char *name, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_record_put_object(&lease_record, NULL, &writer->own, DL_FORM_JOB, &out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the bucket's lease");
    }
    (void)!dl_make_folders(writer->state_dir, 0750); /* A restore fences first. The write reports a failure. */
    enum dl_rc rc = dl_atomic_file_put(dl_path_join(writer->state_dir, LEASE, path), text, strlen(text), err);
    rc = rc == DL_OK ? dl_bucket_put(&writer->bucket, path, name, err) : rc;
    unlink(path);
    return rc;
}

static enum dl_rc write_lease(struct sy_writer *writer, struct dl_err *err)
{
    writer->own.written_ns = dl_wall_ns();
    writer->due_ns = dl_now_ns() + writer->own.duration_ns / RENEWALS_PER_LEASE;
    return write_record(writer, LEASE, err);
}

enum dl_rc sy_writer_fence(const struct sy_writer *writer, struct dl_err *err)
{
    char name[64];
    struct sy_writer_record fence;
    if (!writer->has_term) {
        return DL_OK;
    }
    /* Terms count within one job, and each job has its own objects, so that a stray one changes nothing. */
    snprintf(name, sizeof name, "terms/%" PRIx64 "-%u.json", writer->own.job, writer->shard);
    enum dl_rc rc = read_record(writer, name, &fence, err);
    if (rc == DL_OK && fence.term > writer->own.term) {
        return dl_err_set(err, DL_ECONFLICT, "this syncer has been replaced: its term is %u, and %s is at term %u",
                          writer->own.term, writer->bucket.url, fence.term);
    }
    if (rc != DL_OK || fence.term == writer->own.term) {
        return rc;
    }
    rc = dl_bucket_check_exists(&writer->bucket, err);
    return rc == DL_OK ? write_record(writer, name, err) : rc;
}

static bool is_own(const struct sy_writer *writer, const struct sy_writer_record *record)
{
    return record->job == writer->own.job && (writer->shard != 0 || record->opening == writer->own.opening);
}

enum dl_rc sy_writer_look(struct sy_writer *writer, struct dl_err *err)
{
    struct sy_writer_record record, before = writer->seen;
    enum dl_rc rc = sy_writer_fence(writer, err);
    writer->is_held = writer->is_held && rc != DL_ECONFLICT;
    rc = rc == DL_OK ? read_record(writer, LEASE, &record, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    bool was_foreign = !writer->is_held && !is_own(writer, &before);
    if (record.job == 0 && was_foreign && dl_now_ns() - writer->seen_since_ns <= before.duration_ns) {
        record = before; /* Another's lease does not end by being unreadable. */
    }
    bool has_changed = record.written_ns != before.written_ns || record.opening != before.opening;
    writer->stale_opening = before.job == 0 && record.final != 0 ? record.opening : writer->stale_opening;
    record.final = record.opening == writer->stale_opening ? 0 : record.final;
    writer->seen = record;
    writer->seen_since_ns = has_changed ? dl_now_ns() : writer->seen_since_ns;
    bool is_ours = is_own(writer, &record);
    writer->is_held = writer->is_held && (is_ours || record.job == 0);
    if (record.job == 0) {
        return dl_bucket_check_exists(&writer->bucket, err);
    }
    bool is_replaced = writer->shard == 0 && record.job == writer->own.job && record.term < writer->own.term;
    bool has_expired = is_replaced || dl_now_ns() - writer->seen_since_ns > record.duration_ns ||
                       dl_wall_ns() - record.written_ns > record.duration_ns + CLOCK_SKEW_NS;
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
    if (writer->is_held && writer->seen.job != 0 && writer->seen.final == writer->own.final) {
        return DL_OK;
    }
    enum dl_rc rc = sy_writer_look(writer, err); /* The lease may have changed hands since the caller's look. */
    rc = rc == DL_OK ? write_lease(writer, err) : rc;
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
    rc = rc == DL_OK && writer->is_held ? write_lease(writer, &err) : rc;
    if (rc < 0) {
        writer->due_ns = dl_now_ns() + writer->own.duration_ns / RENEWALS_PER_LEASE;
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
