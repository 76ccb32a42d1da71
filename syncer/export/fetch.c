/* Downloads snapshots from export servers and turns them into a model folder (see fetch.h). */
#include "syncer/export/fetch.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/random.h>

#include "common/clock.h"
#include "common/curl.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/os/stop_signals.h"
#include "common/tape_db.h"
#include "common/text/time_text.h"
#include "syncer/artifacts/pack.h"
#include "syncer/export/artifacts.h"
#include "syncer/export/files.h"
#include "syncer/export/stored.h"
#include "syncer/export/transfer.h"
#include "syncer/store/known.h"

#define TRIES 7
#define RETRY_US 100000u /* Doubles with each try. */
#define CHUNK_MIN (128u << 10)
#define WINDOW_MAX (SY_FETCH_PAGES_MAX * SY_TRANSFER_CHUNK_MAX)
#define STREAK_MIN 4 /* Full windows in a row, after which the window doubles. */
#define STREAK_MAX 256
#define METADATA_BYTES_MAX (UINT64_C(1) << 30)
#define VALID_SECONDS 900 /* Clocks may differ by this much. */
#define TIMEOUT_MS 30000L
#define HEADER_BYTES 4096u /* The start of a fragment's file, with the checksums of its content. */
#define TAPE_FILE "tape.db"
#define STAMP_FILE ".stamp"
#define STAMP_MAX 32
#define BUCKET_POLL_US 500000
#define PROGRESS_NS (2 * DL_NS_PER_SECOND)

struct window {
    uint32_t bytes; /* Requested at once. */
    uint32_t streak, streak_needed;
    bool is_untried; /* It has just grown. */
};

struct fetch {
    const struct sy_fetch_options *options;
    uint64_t session;
    uint32_t opened; /* Shards that hold a snapshot for us. */
    struct window window;
    struct dl_buf body, chunks[SY_FETCH_PAGES_MAX];
    uint64_t done_bytes, total_bytes;
    uint64_t received_bytes; /* Without what an earlier attempt left. */
    bool has_scratch;        /* An earlier attempt left something, or this one has written to it. */
    int64_t started_ns, reported_ns;
    char checkpoint[SY_TRANSFER_NAME_MAX];
    char stamp[STAMP_MAX]; /* Identifies a finished export. */
    char scratch[PATH_MAX], last_fragment[PATH_MAX], dirs[DL_SPEC_SHARDS_MAX][PATH_MAX];
};

static enum dl_rc get_page(const char *address, const char *page, struct dl_buf *body, struct dl_err *err)
{
    char url[1024];
    long status = 0;
    snprintf(url, sizeof url, "http://%s/%s", address, page);
    struct dl_curl_options request = {.url = url, .timeout_ms = TIMEOUT_MS, .body = body};
    if (dl_curl_perform(request, NULL, &status, err) != DL_OK) {
        return dl_err_wrap(err, "%s", address);
    }
    return status == 200 ? DL_OK
                         : dl_err_set(err, status < 500 ? DL_EDENIED : DL_ENET, "%s answered %ld: %.200s", address,
                                      status, body->size > 0 ? body->data : "");
}

enum dl_rc sy_fetch_get_direct(void *context, uint32_t shard, const char *const *pages, struct dl_buf *bodies,
                               uint32_t count, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        rc = get_page(((const char *const *)context)[shard], pages[i], &bodies[i], err);
    }
    return rc;
}

static void window_on_full(struct window *window)
{
    window->is_untried = ++window->streak >= window->streak_needed && window->bytes < WINDOW_MAX;
    if (window->is_untried) {
        window->bytes *= 2;
        window->streak = 0;
    }
}

/* A size that fails at once is too much for the link, and is tried ever more rarely. */
static void window_on_failure(struct window *window)
{
    uint32_t needed = window->is_untried ? DL_MIN(2 * window->streak_needed, (uint32_t)STREAK_MAX) : STREAK_MIN;
    *window = (struct window){.bytes = DL_MAX(window->bytes / 2, CHUNK_MIN), .streak_needed = needed};
}

/* Cuts the request to the window, and sends it as one request per chunk. Leaves the payload in fetch->body. */
static enum dl_rc ask_once(struct fetch *fetch, uint32_t shard, struct sy_transfer_request *request, struct dl_err *err)
{
    const struct sy_fetch_options *options = fetch->options;
    char queries[SY_FETCH_PAGES_MAX][SY_TRANSFER_QUERY_MAX];
    char texts[SY_FETCH_PAGES_MAX][SY_TRANSFER_QUERY_MAX + sizeof SY_TRANSFER_PAGE];
    const char *pages[SY_FETCH_PAGES_MAX];
    request->session = fetch->session + shard;
    request->expires = (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND) + VALID_SECONDS;
    request->size = DL_MIN(request->size, fetch->window.bytes);
    uint32_t count = DL_MAX((request->size + SY_TRANSFER_CHUNK_MAX - 1) / SY_TRANSFER_CHUNK_MAX, 1u);
    for (uint32_t i = 0; i < count; i++) {
        struct sy_transfer_request chunk = *request;
        chunk.offset += (uint64_t)i * SY_TRANSFER_CHUNK_MAX;
        chunk.size = DL_MIN(request->size - i * SY_TRANSFER_CHUNK_MAX, SY_TRANSFER_CHUNK_MAX);
        sy_transfer_sign(options->secret, &chunk, queries[i]);
        snprintf(texts[i], sizeof texts[i], SY_TRANSFER_PAGE "?%.*s", SY_TRANSFER_QUERY_MAX - 1, queries[i]);
        pages[i] = texts[i];
        dl_buf_clear(&fetch->chunks[i]);
    }
    dl_buf_clear(&fetch->body);
    enum dl_rc rc = options->get(options->context, shard, pages, fetch->chunks, count, err);
    /* A short chunk is the end of the file. */
    for (uint32_t i = 0; rc == DL_OK && i < count && fetch->body.size == (size_t)i * SY_TRANSFER_CHUNK_MAX; i++) {
        rc = sy_transfer_unseal(options->secret, queries[i], &fetch->chunks[i], err);
        if (rc == DL_OK) {
            dl_buf_append(&fetch->body, fetch->chunks[i].data, fetch->chunks[i].size);
        }
    }
    return rc == DL_OK && fetch->body.failed ? dl_err_set(err, DL_ENOMEM, "no memory for the download") : rc;
}

static enum dl_rc ask(struct fetch *fetch, uint32_t shard, const char *name, struct sy_transfer_request *request,
                      struct dl_err *err)
{
    if (!sy_transfer_is_file(name)) {
        return dl_err_set(err, DL_EINVAL, "'%.80s' is not a valid name", name);
    }
    memcpy(request->name, name, strlen(name) + 1);
    for (uint32_t tries = 1; !dl_stop_signal_is_pending(); tries++) {
        enum dl_rc rc = ask_once(fetch, shard, request, err);
        if ((rc != DL_ENET && rc != DL_ETIMEOUT && rc != DL_EPROTO) || tries == TRIES) {
            return rc == DL_OK || rc == DL_AGAIN ? rc : dl_err_wrap(err, "shard %u", shard);
        }
        if (request->verb == SY_TRANSFER_READ) {
            window_on_failure(&fetch->window);
        }
        usleep(RETRY_US << tries);
    }
    return dl_err_set(err, DL_EGONE, "interrupted");
}

static void report(struct fetch *fetch, size_t more_bytes)
{
    if (fetch->total_bytes == 0) {
        return;
    }
    int64_t now_ns = dl_now_ns();
    fetch->done_bytes += more_bytes;
    if (more_bytes > 0 && (now_ns - fetch->reported_ns >= PROGRESS_NS || fetch->done_bytes == fetch->total_bytes)) {
        double done = (double)fetch->done_bytes / 1e6, total = (double)fetch->total_bytes / 1e6;
        fprintf(stderr, "downloaded %.1f of %.1f MB (%.0f%%), %.1f MB/s\n", done, total, 100 * done / total,
                (double)fetch->received_bytes * 1e3 / (double)(now_ns - fetch->started_ns));
        fetch->reported_ns = now_ns;
    }
}

/* Downloads a file, or its first `bytes_max` bytes, to `path`. It continues a file that is there. */
static enum dl_rc download(struct fetch *fetch, uint32_t shard, const char *name, uint64_t bytes_max,
                           char path[PATH_MAX], struct dl_err *err)
{
    if (!sy_transfer_is_file(name)) {
        return dl_err_set(err, DL_EINVAL, "'%.80s' is not a valid name", name);
    }
    DL_AUTO_FD int fd = open(dl_path_join(fetch->dirs[shard], name, path), O_WRONLY | O_CREAT | O_CLOEXEC, 0666);
    off_t kept_bytes = fd >= 0 ? lseek(fd, 0, SEEK_END) : -1;
    if (kept_bytes < 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", path);
    }
    struct sy_transfer_request request = {.verb = SY_TRANSFER_READ, .offset = (uint64_t)kept_bytes};
    report(fetch, request.offset);
    for (bool is_whole = false; !is_whole && request.offset < bytes_max;) {
        request.size = (uint32_t)DL_MIN(bytes_max - request.offset, WINDOW_MAX);
        enum dl_rc rc = ask(fetch, shard, name, &request, err);
        if (rc != DL_OK) {
            return rc;
        }
        if (dl_write_all(fd, fetch->body.data, fetch->body.size, (off_t)request.offset) < 0) {
            return dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", path);
        }
        is_whole = fetch->body.size < request.size;
        if (fetch->body.size == fetch->window.bytes) {
            window_on_full(&fetch->window);
        }
        request.offset += fetch->body.size;
        fetch->received_bytes += fetch->body.size;
        report(fetch, fetch->body.size);
    }
    return DL_OK;
}

/* Whether the server has no such file, as an older one may not. */
static bool is_missing(enum dl_rc rc, const struct dl_err *err)
{
    return rc == DL_EIO && strstr(err->text, strerror(ENOENT)) != NULL;
}

/* Extracts a pack into `parent`'s folder of artifacts. It is never resumed, since logs change all the time. */
static enum dl_rc download_artifacts(struct fetch *fetch, const char *pack, const char *parent, struct dl_err *err)
{
    char path[PATH_MAX], folder[PATH_MAX];
    unlink(dl_path_join(fetch->dirs[0], pack, path));
    enum dl_rc rc = download(fetch, 0, pack, UINT64_MAX, path, err);
    rc = rc == DL_OK || is_missing(rc, err)
             ? sy_pack_extract(path, dl_path_join(parent, DL_ARTIFACTS_FOLDER, folder), err)
             : rc;
    unlink(path);
    return rc;
}

/* Only a failure of the connection fails the export, so that no result costs the weights. */
static enum dl_rc download_results(struct fetch *fetch, struct dl_err *err)
{
    char path[PATH_MAX], folder[PATH_MAX], index[PATH_MAX];
    dl_path_join(dl_path_join(fetch->scratch, DL_ARTIFACTS_FOLDER, folder), DL_ARTIFACTS_INDEX_FILE, index);
    unlink(dl_path_join(fetch->dirs[0], SY_PACK_INDEX, path));
    enum dl_rc rc = download_artifacts(fetch, SY_PACK_ALL, fetch->scratch, err);
    rc = rc == DL_OK ? download(fetch, 0, SY_PACK_INDEX, METADATA_BYTES_MAX, path, err) : rc;
    rc = rc == DL_OK ? sy_artifact_move(path, index, err) : is_missing(rc, err) ? DL_OK : rc;
    unlink(path);
    if (rc == DL_EIO || rc == DL_EFULL || rc == DL_ECORRUPT || rc == DL_EEXISTS || rc == DL_EDENIED) {
        fprintf(stderr, "warning: the export lacks the job's results and logs: %s\n", err->text);
        dl_folder_remove(folder);
        return DL_OK;
    }
    return rc;
}

/* Removes the fragments' files from all shards' folders, except the one that is being read. */
static void remove_fragments(const struct fetch *fetch)
{
    for (uint32_t s = 0; s < fetch->options->shards; s++) {
        char path[PATH_MAX];
        DL_AUTO_DIR DIR *folder = opendir(fetch->dirs[s]);
        for (const struct dirent *entry; folder != NULL && (entry = readdir(folder)) != NULL;) {
            dl_path_join(fetch->dirs[s], entry->d_name, path);
            if (strncmp(entry->d_name, TAPE_FILE, strlen(TAPE_FILE)) != 0 && strcmp(path, fetch->last_fragment) != 0) {
                unlink(path);
            }
        }
    }
}

/* A download that can be resumed keeps its files until the last one is here, and then makes room for the export. */
static enum dl_rc download_fragment(void *context, const struct sy_export_file *file, struct dl_err *err)
{
    struct fetch *fetch = context;
    if (!fetch->options->resumes) {
        unlink(fetch->last_fragment);
    }
    fetch->total_bytes = file->total_bytes;
    fetch->has_scratch = true;
    enum dl_rc rc = download(fetch, file->shard, file->name, file->bytes, fetch->last_fragment, err);
    if (rc == DL_OK && fetch->done_bytes >= fetch->total_bytes) {
        remove_fragments(fetch);
    }
    return rc;
}

/* DL_ECONFLICT: the snapshot has no such file, or another one of this name. */
static enum dl_rc compare_header(struct fetch *fetch, uint32_t shard, const char *name, const char *path,
                                 struct dl_err *err)
{
    char header[HEADER_BYTES];
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t size = fd >= 0 ? dl_read_all(fd, header, sizeof header, 0) : -1;
    if (size <= 0 || !sy_transfer_is_name(name) || strncmp(name, TAPE_FILE, strlen(TAPE_FILE)) == 0) {
        return DL_ECONFLICT;
    }
    struct sy_transfer_request request = {.verb = SY_TRANSFER_READ, .size = (uint32_t)size};
    enum dl_rc rc = ask(fetch, shard, name, &request, err);
    bool is_same =
        rc == DL_OK && fetch->body.size == (size_t)size && memcmp(header, fetch->body.data, (size_t)size) == 0;
    return is_same || (rc != DL_OK && rc != DL_EIO) ? rc : DL_ECONFLICT;
}

/* Empties a shard's folder, except for what an earlier attempt has downloaded of the same versions. */
static enum dl_rc prepare_folder(struct fetch *fetch, uint32_t shard, struct dl_err *err)
{
    DL_AUTO_DIR DIR *folder = fetch->options->resumes ? opendir(fetch->dirs[shard]) : NULL;
    if (folder == NULL) {
        return dl_folder_reset(fetch->dirs[shard], err);
    }
    for (const struct dirent *entry; (entry = readdir(folder)) != NULL;) {
        char path[PATH_MAX];
        dl_path_join(fetch->dirs[shard], entry->d_name, path);
        enum dl_rc rc = entry->d_name[0] != '.' ? compare_header(fetch, shard, entry->d_name, path, err) : DL_OK;
        if (rc == DL_ECONFLICT) {
            rc = unlink(path) == 0 ? DL_OK : dl_err_errno(err, dl_file_rc(errno), errno, "removing %s", path);
        }
        if (rc != DL_OK) {
            return rc;
        }
    }
    return DL_OK;
}

/* Waits while the server downloads the checkpoint from the bucket, which it does for a limited time. */
static enum dl_rc open_snapshot(struct fetch *fetch, uint32_t shard, const char *wanted, bool has_weights,
                                struct dl_err *err)
{
    char shown[SY_STORED_PROGRESS_MAX] = "";
    for (;; usleep(BUCKET_POLL_US)) {
        struct sy_transfer_request request = {.verb = SY_TRANSFER_OPEN,
                                              .offset = has_weights ? 0 : SY_TRANSFER_NO_WEIGHTS};
        enum dl_rc rc = ask(fetch, shard, wanted, &request, err);
        fetch->opened = rc == DL_OK || rc == DL_AGAIN ? shard + 1 : fetch->opened;
        if (rc != DL_AGAIN) {
            return rc;
        }
        if (strncmp(shown, fetch->chunks[0].data, sizeof shown - 1) != 0) {
            snprintf(shown, sizeof shown, "%s", fetch->chunks[0].data);
            fprintf(stderr, "%s\n", shown);
        }
    }
}

/* Opens all snapshots before any download, so that they are close in time. Only shard 0 knows checkpoints by name; the
 * others get the id that it returns. */
static enum dl_rc open_snapshots(struct fetch *fetch, const char *wanted, bool has_weights, struct dl_err *err)
{
    wanted = wanted != NULL ? wanted : "";
    for (uint32_t shard = 0; shard < fetch->options->shards; shard++) {
        enum dl_rc rc = open_snapshot(fetch, shard, wanted, has_weights, err);
        if (rc != DL_OK) {
            return rc;
        }
        snprintf(fetch->checkpoint, sizeof fetch->checkpoint, "%s", fetch->body.data);
        wanted = fetch->checkpoint;
    }
    return DL_OK;
}

static enum dl_rc export_snapshots(struct fetch *fetch, struct sy_exported *out, struct dl_err *err)
{
    struct sy_export_options export = {.dir_count = fetch->options->shards,
                                       .checkpoint = fetch->checkpoint[0] != 0 ? fetch->checkpoint : NULL,
                                       .out = fetch->options->out,
                                       .policy = fetch->options->policy,
                                       .has_succeeded = fetch->options->has_succeeded,
                                       .artifacts = fetch->scratch,
                                       .provide = download_fragment,
                                       .context = fetch};
    enum dl_rc rc = DL_OK;
    for (uint32_t s = 0; rc == DL_OK && s < export.dir_count; s++) {
        char name[32], path[PATH_MAX];
        snprintf(name, sizeof name, "shard-%u", s);
        export.dirs[s] = dl_path_join(fetch->scratch, name, fetch->dirs[s]);
        rc = prepare_folder(fetch, s, err);
        rc = rc == DL_OK ? download(fetch, s, TAPE_FILE, METADATA_BYTES_MAX, path, err) : rc;
    }
    rc = rc == DL_OK ? download_results(fetch, err) : rc;
    return rc == DL_OK ? sy_export_weights(&export, out, err) : rc;
}

static struct fetch *fetch_new(const struct sy_fetch_options *options)
{
    struct fetch *fetch = calloc(1, sizeof *fetch);
    if (fetch != NULL) {
        fetch->options = options;
        fetch->window = (struct window){.bytes = SY_TRANSFER_CHUNK_MAX, .streak_needed = STREAK_MIN};
        fetch->started_ns = dl_now_ns();
        dl_buf_init(&fetch->body, (size_t)SY_FETCH_PAGES_MAX * SY_TRANSFER_BODY_MAX);
        for (size_t i = 0; i < SY_FETCH_PAGES_MAX; i++) {
            dl_buf_init(&fetch->chunks[i], SY_TRANSFER_BODY_MAX);
        }
        dl_path_join(options->out, ".diloco-download", fetch->scratch);
        fetch->has_scratch = access(fetch->scratch, F_OK) == 0;
    }
    return fetch;
}

static void fetch_end(struct fetch *fetch, enum dl_rc rc)
{
    for (uint32_t s = 0; s < fetch->opened; s++) {
        struct dl_err ignored; /* A snapshot that stays open expires. */
        (void)ask_once(fetch, s, &(struct sy_transfer_request){.verb = SY_TRANSFER_CLOSE}, &ignored);
    }
    if (fetch->options->resumes && fetch->has_scratch && rc != DL_OK && rc != DL_ECORRUPT) {
        fprintf(stderr, "the partial download stays in %s, and the next export to that folder resumes it\n",
                fetch->scratch);
    } else {
        dl_folder_remove(fetch->scratch);
    }
    dl_buf_release(&fetch->body);
    for (size_t i = 0; i < SY_FETCH_PAGES_MAX; i++) {
        dl_buf_release(&fetch->chunks[i]);
    }
}

/* Shard 0 alone would choose a good checkpoint that another shard has lost. Without the bucket, `id` stays. */
static enum dl_rc find_good(const struct sy_fetch_options *options, char id[SY_EXPORT_TEXT_MAX], struct dl_err *err)
{
    char folder[PATH_MAX];
    struct sy_export_checkpoint good = {0};
    struct sy_fetch_metadata found = {.wants_list = true};
    struct sy_fetch_options listing = *options;
    listing.checkpoint = NULL;
    listing.resumes = false;
    listing.out = folder;
    enum dl_rc rc = dl_folder_temporary(options->out, folder, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = sy_fetch_metadata(&listing, &found, err);
    dl_folder_remove(folder);
    if (rc == DL_OK && !found.lacks_bucket) {
        rc = sy_export_choose(found.list, found.count, options->shards, "good", true, &good, err);
        memcpy(id, good.id_text, SY_EXPORT_TEXT_MAX);
    }
    sy_export_free(found.list, found.list != NULL ? found.count : 0);
    return rc;
}

enum dl_rc sy_fetch_weights(const struct sy_fetch_options *options, struct sy_exported *out, struct dl_err *err)
{
    char good[SY_EXPORT_TEXT_MAX] = "good";
    bool is_good = options->checkpoint != NULL && strcmp(options->checkpoint, good) == 0;
    *out = (struct sy_exported){0};
    if (is_good && options->shards > 1 && find_good(options, good, err) != DL_OK) {
        return err->rc;
    }
    DL_AUTO_FREE struct fetch *fetch = fetch_new(options);
    if (fetch == NULL || getrandom(&fetch->session, sizeof fetch->session, 0) < 0) {
        return dl_err_errno(err, DL_ENOMEM, errno, "starting the export");
    }
    enum dl_rc rc = open_snapshots(fetch, is_good ? good : options->checkpoint, true, err);
    if (rc == DL_OK && dl_make_folders(options->out, 0755) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "creating %s", options->out);
    }
    rc = rc == DL_OK ? export_snapshots(fetch, out, err) : rc;
    fetch_end(fetch, rc);
    return rc;
}

static enum dl_rc read_list(struct fetch *fetch, struct sy_fetch_metadata *metadata, struct dl_err *err)
{
    char name[32], path[PATH_MAX];
    struct sy_export_options folders = {.dir_count = fetch->options->shards};
    enum dl_rc rc = DL_OK;
    for (uint32_t s = 0; rc == DL_OK && s < folders.dir_count; s++) {
        snprintf(name, sizeof name, "shard-%u", s);
        folders.dirs[s] = dl_path_join(fetch->scratch, name, fetch->dirs[s]);
        rc = dl_folder_reset(folders.dirs[s], err);
        rc = rc == DL_OK ? download(fetch, s, TAPE_FILE, METADATA_BYTES_MAX, path, err) : rc;
    }
    if (rc != DL_OK) {
        return rc;
    }
    while ((rc = download(fetch, 0, SY_KNOWN_FILE, METADATA_BYTES_MAX, path, err)) == DL_AGAIN) {
        usleep(BUCKET_POLL_US); /* The server lists the bucket, which it does for a limited time. */
    }
    if (rc == DL_EIO && !is_missing(rc, err)) { /* The volumes' own checkpoints can be used without the bucket. */
        fprintf(stderr, "warning: only the checkpoints on the volumes are read: %s\n", err->text);
        metadata->lacks_bucket = true; /* If none of them is good, the server says why. */
        rc = DL_OK;
    }
    return rc == DL_OK || is_missing(rc, err) ? sy_export_list(&folders, &metadata->list, &metadata->count, err) : rc;
}

static enum dl_rc read_metadata(struct fetch *fetch, struct sy_fetch_metadata *metadata, struct dl_err *err)
{
    char path[PATH_MAX];
    size_t size = 0;
    snprintf(metadata->checkpoint, sizeof metadata->checkpoint, "%.*s", SY_EXPORT_TEXT_MAX - 1, fetch->checkpoint);
    memcpy(fetch->dirs[0], fetch->scratch, sizeof fetch->scratch);
    enum dl_rc rc = dl_folder_reset(fetch->scratch, err);
    if (rc == DL_OK && metadata->logs != NULL) {
        return download_artifacts(fetch, SY_PACK_LOGS, metadata->logs, err);
    }
    rc = rc == DL_OK && metadata->wants_list ? read_list(fetch, metadata, err) : rc;
    if (rc == DL_OK && metadata->wants_history) {
        rc = download(fetch, 0, SY_TRANSFER_HISTORY, METADATA_BYTES_MAX, path, err);
        rc = rc == DL_OK    ? dl_file_read(path, METADATA_BYTES_MAX, &metadata->history, &size, err)
             : rc == DL_EIO ? dl_err_wrap(err, "the run has no history yet")
                            : rc;
    }
    return rc;
}

enum dl_rc sy_fetch_metadata(const struct sy_fetch_options *options, struct sy_fetch_metadata *metadata,
                             struct dl_err *err)
{
    DL_AUTO_FREE struct fetch *fetch = fetch_new(options);
    if (fetch == NULL || getrandom(&fetch->session, sizeof fetch->session, 0) < 0) {
        return dl_err_errno(err, DL_ENOMEM, errno, "starting the download");
    }
    enum dl_rc rc = open_snapshots(fetch, options->checkpoint, metadata->wants_list || metadata->wants_history, err);
    rc = rc == DL_OK ? read_metadata(fetch, metadata, err) : rc;
    fetch_end(fetch, rc);
    return rc;
}

/* --- finished exports --- */

/* Leaves the listing in fetch->body. */
static enum dl_rc ask_listing(struct fetch *fetch, char stamp[STAMP_MAX], struct dl_err *err)
{
    enum dl_rc rc = ask(fetch, 0, "", &(struct sy_transfer_request){.verb = SY_TRANSFER_OPEN, .size = CHUNK_MIN}, err);
    const char *found = rc == DL_OK && fetch->body.size > 0 ? strstr(fetch->body.data, SY_TRANSFER_STAMP) : NULL;
    snprintf(stamp, STAMP_MAX, "%s", found != NULL ? found : "");
    return rc;
}

/* Leaves the names of the files in `files`, each followed by a zero. */
static enum dl_rc list_export(struct fetch *fetch, struct dl_buf *files, bool *has_label, struct dl_err *err)
{
    bool has_weights = false;
    enum dl_rc rc = ask_listing(fetch, fetch->stamp, err);
    char *rest = rc == DL_OK && fetch->body.size > 0 ? fetch->body.data : NULL;
    for (char *name; (name = strsep(&rest, "\n")) != NULL;) {
        uint64_t run = 0;
        if (name[0] != 0 && sy_transfer_is_file(name)) {
            dl_buf_append(files, name, strlen(name) + 1);
            has_weights = has_weights || dl_export_is_weights(name) || strcmp(name, SY_ADAPTER_WEIGHTS) == 0;
            *has_label = *has_label || strcmp(name, DL_EXPORT_LABEL) == 0;
        } else if (sscanf(name, DL_EXPORT_SUBFOLDER "%19" SCNu64, &run) == 1) {
            char when[DL_TIME_TEXT_MAX];
            fprintf(stderr, "there is also an export of the run that began at %s: --run %" PRIu64 "\n",
                    dl_time_text((int64_t)(run & INT64_MAX), 0, when), run);
        }
    }
    if (rc == DL_OK && files->failed) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of files");
    }
    return rc == DL_OK && !has_weights ? dl_err_set(err, DL_ENOTFOUND, "the folder holds no weights") : rc;
}

/* Empties the scratch folder, unless it holds parts of this very export. */
static enum dl_rc prepare_scratch(const struct fetch *fetch, struct dl_err *err)
{
    char path[PATH_MAX], before[STAMP_MAX];
    dl_file_peek(AT_FDCWD, dl_path_join(fetch->scratch, STAMP_FILE, path), before, sizeof before);
    if (fetch->options->resumes && before[0] != 0 && strcmp(before, fetch->stamp) == 0) {
        return DL_OK;
    }
    enum dl_rc rc = dl_folder_reset(fetch->scratch, err);
    return rc == DL_OK ? dl_atomic_file_put(path, fetch->stamp, strlen(fetch->stamp), err) : rc;
}

/* The files replace those of an earlier download only once all of them are here. */
static enum dl_rc download_export(struct fetch *fetch, const struct dl_buf *files, struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX], stamp[STAMP_MAX];
    const char *end = files->data + files->size;
    enum dl_rc rc = DL_OK;
    fetch->has_scratch = true;
    for (const char *name = files->data; rc == DL_OK && name < end; name += strlen(name) + 1) {
        fprintf(stderr, "downloading %s\n", name);
        rc = dl_export_make_parent(dl_path_join(fetch->scratch, name, from), err);
        rc = rc == DL_OK ? download(fetch, 0, name, UINT64_MAX, from, err) : rc;
    }
    rc = rc == DL_OK ? download_results(fetch, err) : rc;
    rc = rc == DL_OK ? ask_listing(fetch, stamp, err) : rc;
    if (rc == DL_OK && strcmp(stamp, fetch->stamp) != 0) {
        return dl_err_set(err, DL_EGONE, "the export was replaced during the download");
    }
    rc = rc == DL_OK ? sy_export_files_copy(fetch->scratch, files, fetch->options->out, true, err) : rc;
    for (const char *name = files->data; rc == DL_OK && name < end; name += strlen(name) + 1) {
        if (sy_export_is_model_file(name)) {
            continue;
        }
        rc = dl_path_sync(dl_path_join(fetch->scratch, name, from), err);
        if (rc == DL_OK && rename(from, dl_path_join(fetch->options->out, name, to)) != 0) {
            rc = dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", to);
        }
    }
    return rc;
}

enum dl_rc sy_fetch_export(const struct sy_fetch_options *options, const char *job, uint64_t run, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_export_label label = {0};
    struct dl_buf files;
    bool has_label = false;
    DL_AUTO_FREE struct fetch *fetch = fetch_new(options);
    if (fetch == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting the download: no memory");
    }
    fetch->session = run;
    memcpy(fetch->dirs[0], fetch->scratch, PATH_MAX);
    dl_buf_init(&files, CHUNK_MIN);
    enum dl_rc rc = list_export(fetch, &files, &has_label, err);
    if (rc == DL_OK && dl_make_folders(options->out, 0755) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "creating %s", options->out);
    }
    rc = rc == DL_OK ? prepare_scratch(fetch, err) : rc;
    rc = rc == DL_OK && has_label ? download(fetch, 0, DL_EXPORT_LABEL, DL_EXPORT_LABEL_BYTES_MAX, path, err) : rc;
    if (!dl_export_label_read(fetch->scratch, &label)) {
        snprintf(label.job, sizeof label.job, "%s", job);
    }
    rc = rc == DL_OK ? dl_export_folder_claim(options->out, &label, DL_EXPORT_EXCLUSIVE, path, err) : rc;
    rc = rc == DL_OK ? dl_export_folder_spare_finished(path, &label, DL_EXPORT_EXCLUSIVE, err) : rc;
    rc = rc == DL_OK ? download_export(fetch, &files, err) : rc;
    if (rc == DL_OK) {
        sy_export_artifacts(fetch->scratch, options->out, label.run, stderr);
    }
    fetch_end(fetch, rc);
    dl_buf_release(&files);
    return rc;
}
