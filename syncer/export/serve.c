/* Answers export requests from snapshots of a state folder (see serve.h). */
#include "syncer/export/serve.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/stat.h>

#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/net/serve.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/copies.h"
#include "syncer/artifacts/pack.h"
#include "syncer/export/export.h"
#include "syncer/export/snapshot.h"
#include "syncer/export/stored.h"
#include "syncer/export/transfer.h"
#include "syncer/net/listen.h"
#include "syncer/store/known.h"

#define SESSIONS_MAX 2                       /* Each can hold one copy of the shard on disk. */
#define EXPIRY_NS (3600 * DL_NS_PER_SECOND)  /* A client may spend a long time on the other shards. */
#define ABANDONED_NS (60 * DL_NS_PER_SECOND) /* A session that is silent for this long gives way to a new one. */
#define POLL_MS 200

struct download { /* A checkpoint comes from the bucket on a thread of its own, since no request may take long. */
    struct sy_stored stored;
    pthread_t thread;
    bool is_started;
    atomic_bool is_cancelled, is_over;
    struct dl_err result; /* Valid once it is over. */
    pthread_mutex_t lock;
    char progress[SY_STORED_PROGRESS_MAX]; /* Guarded by `lock`. */
};

struct session {
    struct download download;
    bool is_open;
    uint64_t id;
    int64_t used_ns;
    char checkpoint[SY_EXPORT_TEXT_MAX];
    char folder[PATH_MAX];
};

struct sy_export_server {
    struct sy_export_server_options options;
    struct dl_serve *http;
    pthread_t thread;
    atomic_bool is_stopping;
    _Atomic int64_t used_ns;
    struct session sessions[SESSIONS_MAX];
};

static bool on_progress(void *context, const char *line)
{
    struct download *download = context;
    if (line != NULL) {
        pthread_mutex_lock(&download->lock);
        snprintf(download->progress, sizeof download->progress, "%s", line);
        pthread_mutex_unlock(&download->lock);
    }
    return download->is_cancelled;
}

static void *run_download(void *argument)
{
    struct session *session = argument;
    struct download *download = &session->download;
    download->result.rc = sy_stored_download(&download->stored, session->folder, &download->result);
    download->is_over = true;
    return NULL;
}

static enum dl_rc start_download(const struct sy_export_server_options *options, uint64_t id, struct session *session,
                                 struct dl_err *err)
{
    struct download *download = &session->download;
    *download = (struct download){.stored = {.state_dir = options->state_dir,
                                             .shard = options->shard,
                                             .id = id,
                                             .on_progress = on_progress,
                                             .context = download},
                                  .lock = PTHREAD_MUTEX_INITIALIZER};
    int error = pthread_create(&download->thread, NULL, run_download, session);
    download->is_started = error == 0;
    return error == 0 ? DL_OK : dl_err_errno(err, DL_ENOMEM, error, "starting the download");
}

static void close_session(struct session *session)
{
    if (session->download.is_started) {
        session->download.is_cancelled = true;
        pthread_join(session->download.thread, NULL);
        session->download.is_started = false;
    }
    dl_folder_remove(session->folder);
    session->is_open = false;
    session->used_ns = 0;
    session->checkpoint[0] = 0;
}

/* Returns the open session with this id, or else the least recently used slot. */
static struct session *find_slot(struct sy_export_server *server, uint64_t id)
{
    struct session *oldest = &server->sessions[0];
    for (struct session *it = server->sessions; it < server->sessions + SESSIONS_MAX; it++) {
        if (it->is_open && it->id == id) {
            return it;
        }
        oldest = it->used_ns < oldest->used_ns ? it : oldest;
    }
    return oldest;
}

/* The volume's own checkpoints can be used without the bucket. */
static enum dl_rc find_checkpoint(const struct sy_export_server_options *options, const char *name,
                                  struct sy_export_checkpoint *out, struct dl_err *err)
{
    const struct sy_export_options lookup = {
        .dirs = {options->state_dir}, .dir_count = 1, .first_shard = options->shard, .checkpoint = name};
    struct dl_err unlisted;
    enum dl_rc listed = options->complete_list != NULL ? options->complete_list(options->context, &unlisted) : DL_OK;
    enum dl_rc rc = listed != DL_AGAIN ? sy_export_find(&lookup, true, out, err) : DL_ENOTFOUND;
    if (rc == DL_ENOTFOUND && listed != DL_OK) {
        *err = unlisted;
        return listed;
    }
    return rc;
}

/* The snapshot lacks the list of the bucket's checkpoints if the state folder had none yet, or a damaged one. */
static enum dl_rc provide_list(const struct sy_export_server_options *options, const struct session *session,
                               struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    enum dl_rc rc = options->complete_list != NULL ? options->complete_list(options->context, err) : DL_OK;
    dl_path_join(session->folder, SY_KNOWN_FILE, to);
    if (!sy_known_is_listed(session->folder)) {
        unlink(to);
    }
    (void)!link(dl_path_join(options->state_dir, SY_KNOWN_FILE, from), to);
    return rc;
}

static enum dl_rc open_session(const struct sy_export_server_options *options,
                               const struct sy_transfer_request *request, struct session *slot, struct dl_err *err)
{
    if (slot->is_open && dl_now_ns() - slot->used_ns < ABANDONED_NS) {
        return dl_err_set(err, DL_ECONFLICT, "%d other exports are in progress: try again later", SESSIONS_MAX);
    }
    close_session(slot);
    struct sy_export_checkpoint found = {.volumes = 1};
    enum dl_rc rc = request->name[0] != 0 ? find_checkpoint(options, request->name, &found, err) : DL_OK;
    const struct sy_snapshot_options snapshot = {
        .state_dir = options->state_dir, .out = slot->folder, .checkpoint = found.id};
    bool has_weights = request->offset != SY_TRANSFER_NO_WEIGHTS, is_local = found.volumes != 0;
    memcpy(slot->checkpoint, found.id_text, sizeof slot->checkpoint);
    char from[PATH_MAX], to[PATH_MAX];
    dl_path_join(options->state_dir, DL_ARTIFACTS_FOLDER, from);
    dl_path_join(slot->folder, DL_ARTIFACTS_FOLDER, to);
    rc = rc == DL_OK && has_weights && is_local ? sy_snapshot_make(&snapshot, err) : rc;
    rc = rc == DL_OK ? sy_artifacts_snapshot(from, to, &(struct sy_snapshot_of_artifacts){0}, dl_wall_ns(), err) : rc;
    rc = rc == DL_OK && has_weights && !is_local ? start_download(options, found.id, slot, err) : rc;
    if (rc != DL_OK) {
        close_session(slot);
        return rc;
    }
    /* A young run has no history, and an export needs none. */
    (void)!link(dl_path_join(options->state_dir, SY_TRANSFER_HISTORY, from),
                dl_path_join(slot->folder, SY_TRANSFER_HISTORY, to));
    slot->is_open = true;
    slot->id = request->session;
    dl_info("export started checkpoint=%s", request->name[0] != 0 ? slot->checkpoint : "-");
    return DL_OK;
}

static enum dl_rc answer_open(struct session *session, char *payload, size_t *size, struct dl_err *err)
{
    struct download *download = &session->download;
    if (download->is_started && !download->is_over) {
        pthread_mutex_lock(&download->lock);
        snprintf(err->text, sizeof err->text, "%s", download->progress);
        pthread_mutex_unlock(&download->lock);
        return DL_AGAIN;
    }
    if (download->is_started && download->result.rc != DL_OK) {
        /* A client would take a failure of the bucket's network for one of its own, and begin again. */
        enum dl_rc rc =
            dl_err_set(err, download->result.rc == DL_ENOTFOUND ? DL_ENOTFOUND : DL_EIO, "%s", download->result.text);
        close_session(session);
        return rc;
    }
    *size = (size_t)snprintf(payload, SY_EXPORT_TEXT_MAX, "%s", session->checkpoint);
    return DL_OK;
}

static enum dl_rc read_chunk(const char *folder, const struct sy_transfer_request *request, char *payload, size_t *size,
                             struct dl_err *err)
{
    char path[PATH_MAX];
    if (sy_pack_areas(request->name) != 0) {
        *size = request->size;
        return sy_pack_read(dl_path_join(folder, DL_ARTIFACTS_FOLDER, path), sy_pack_areas(request->name),
                            request->offset, payload, size, err);
    }
    const char *name =
        strcmp(request->name, SY_PACK_INDEX) == 0 ? DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_INDEX_FILE : request->name;
    DL_AUTO_FD int fd = open(dl_path_join(folder, name, path), O_RDONLY | O_CLOEXEC);
    ssize_t got = fd >= 0 ? pread(fd, payload, request->size, (off_t)request->offset) : -1;
    if (got < 0) {
        return dl_err_errno(err, DL_EIO, errno, "reading %s", path);
    }
    *size = (size_t)got;
    return DL_OK;
}

static void list_nested(const char *folder, char *payload, size_t room, size_t *size)
{
    struct dl_buf names;
    dl_buf_init(&names, room);
    dl_export_list_nested(folder, &names);
    for (size_t at = 0; *size < room && at < names.size; at += strlen(names.data + at) + 1) {
        *size += (size_t)snprintf(payload + *size, room - *size, "%s\n", names.data + at);
    }
    *size = names.failed ? room : *size;
    dl_buf_release(&names);
}

static enum dl_rc list_folder(const char *folder, char *payload, size_t room, size_t *size, struct dl_err *err)
{
    DIR *listing = opendir(folder);
    if (listing == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "reading %s", folder);
    }
    uint64_t stamp = 0;
    for (const struct dirent *entry; *size < room && (entry = readdir(listing)) != NULL;) {
        struct stat info;
        if (entry->d_name[0] != '.' && sy_transfer_is_name(entry->d_name) &&
            fstatat(dirfd(listing), entry->d_name, &info, 0) == 0) {
            *size += (size_t)snprintf(payload + *size, room - *size, "%s%s\n", entry->d_name,
                                      S_ISDIR(info.st_mode) ? "/" : "");
            const int64_t facts[] = {info.st_size, info.st_mtim.tv_sec, info.st_mtim.tv_nsec};
            uint64_t of_name = dl_hash64(entry->d_name, strlen(entry->d_name), 0);
            stamp += S_ISDIR(info.st_mode) ? 0 : dl_hash64(facts, sizeof facts, of_name);
        }
    }
    closedir(listing);
    list_nested(folder, payload, room, size); /* They change only together with the label, which has a stamp. */
    if (*size < room) {
        *size += (size_t)snprintf(payload + *size, room - *size, SY_TRANSFER_STAMP "%016" PRIx64 "\n", stamp);
    }
    return *size < room ? DL_OK : dl_err_set(err, DL_EINVAL, "%s has too many files", folder);
}

static enum dl_rc handle_exports(const char *exports, const struct sy_transfer_request *request, char *payload,
                                 size_t *size, struct dl_err *err)
{
    char name[DL_EXPORT_SUBFOLDER_MAX], path[PATH_MAX];
    const char *folder =
        request->session != 0 ? dl_path_join(exports, dl_export_subfolder(request->session, name), path) : exports;
    return request->verb == SY_TRANSFER_READ ? read_chunk(folder, request, payload, size, err)
                                             : list_folder(folder, payload, request->size, size, err);
}

static enum dl_rc handle(struct sy_export_server *server, const struct sy_transfer_request *request, char *payload,
                         size_t *size, struct dl_err *err)
{
    if (server->options.exports != NULL) {
        server->used_ns = dl_now_ns();
        return handle_exports(server->options.exports, request, payload, size, err);
    }
    struct session *session = find_slot(server, request->session);
    enum dl_rc rc = DL_OK;
    if (!session->is_open || session->id != request->session) {
        rc = request->verb == SY_TRANSFER_OPEN
                 ? open_session(&server->options, request, session, err)
                 : dl_err_set(err, DL_EGONE, "the snapshot expired or the syncer restarted: export again");
    }
    if (rc != DL_OK) {
        return rc;
    }
    server->used_ns = session->used_ns = dl_now_ns();
    bool wants_list = request->verb == SY_TRANSFER_READ && strcmp(request->name, SY_KNOWN_FILE) == 0;
    rc = wants_list ? provide_list(&server->options, session, err) : DL_OK;
    if (rc != DL_OK) {
        return rc;
    }
    switch (request->verb) {
    case SY_TRANSFER_OPEN: return answer_open(session, payload, size, err);
    case SY_TRANSFER_READ: return read_chunk(session->folder, request, payload, size, err);
    case SY_TRANSFER_CLOSE: close_session(session); break;
    }
    return DL_OK;
}

static bool on_request(void *context, const char *path, struct dl_answer *answer)
{
    struct sy_export_server *server = context;
    const char *secret = server->options.secret;
    struct sy_transfer_request request;
    if (strcmp(path, "/" SY_TRANSFER_PAGE) != 0 ||
        !sy_transfer_verify(secret, answer->query, (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND), &request)) {
        answer->status = 403;
        dl_buf_puts(&answer->body, "the request is not signed with this job's secret, or the clocks disagree");
        return true;
    }
    struct dl_err err = {.text = "no memory"};
    size_t size = 0;
    DL_AUTO_FREE char *payload = malloc(DL_MAX(request.size, SY_EXPORT_TEXT_MAX));
    enum dl_rc rc = payload != NULL ? handle(server, &request, payload, &size, &err) : DL_ENOMEM;
    answer->content_type = "application/octet-stream";
    sy_transfer_seal(secret, answer->query, rc, rc == DL_OK ? payload : err.text, rc == DL_OK ? size : strlen(err.text),
                     &answer->body);
    return true;
}

static void close_sessions_before(struct sy_export_server *server, int64_t used_ns)
{
    for (struct session *it = server->sessions; it < server->sessions + SESSIONS_MAX; it++) {
        if (it->is_open && it->used_ns < used_ns) {
            close_session(it);
        }
    }
}

static void *run(void *argument)
{
    struct sy_export_server *server = argument;
    struct pollfd events = {.fd = dl_serve_fd(server->http), .events = POLLIN};
    while (!server->is_stopping) {
        if (poll(&events, 1, POLL_MS) > 0) {
            dl_serve_turn(server->http);
        }
        close_sessions_before(server, dl_now_ns() - EXPIRY_NS);
    }
    close_sessions_before(server, INT64_MAX);
    return NULL;
}

enum dl_rc sy_export_server_start(const struct sy_export_server_options *options, struct sy_export_server **out,
                                  struct dl_err *err)
{
    char address[SY_ADDRESS_MAX];
    int listener = -1;
    DL_AUTO_FREE struct sy_export_server *server = calloc(1, sizeof *server);
    if (server == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting the export server: no memory");
    }
    server->options = *options;
    server->used_ns = dl_now_ns();
    for (int i = 0; options->exports == NULL && i < SESSIONS_MAX; i++) {
        char name[NAME_MAX + 1];
        snprintf(name, sizeof name, "snapshot-%s-%d", options->name, i);
        dl_folder_remove(dl_path_join(options->state_dir, name, server->sessions[i].folder)); /* Left by a crash. */
    }
    enum dl_rc rc = sy_listen(options->listen, &listener, address, err);
    rc = rc == DL_OK ? dl_serve_new(listener, on_request, server, &server->http, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    int error = pthread_create(&server->thread, NULL, run, server);
    if (error != 0) {
        dl_serve_free(server->http);
        return dl_err_errno(err, DL_ENOMEM, error, "starting the export server");
    }
    dl_info("serving exports at=%s", address);
    *out = dl_take(server);
    return DL_OK;
}

bool sy_export_server_is_idle(const struct sy_export_server *server)
{
    return dl_now_ns() - server->used_ns > EXPIRY_NS;
}

void sy_export_server_stop(struct sy_export_server *server)
{
    if (server != NULL) {
        server->is_stopping = true;
        pthread_join(server->thread, NULL);
        dl_serve_free(server->http);
        free(server);
    }
}
