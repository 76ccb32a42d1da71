/* Writes and reads the orders that outlast the process (see orders.h). */
#include "syncer/server/orders.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "common/log.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/status/status.h"
#include "common/storage_notices.h"

#define ENDED_FILE "ended" /* Three lines: the attempt, the result and its cause. */
#define KEPT_FILE "kept-checkpoints"
#define ENDED_TEXT_MAX (DL_WIRE_TEXT_MAX + 256)

static const char *path_of(const struct sy_server *server, const char *name, char out[PATH_MAX])
{
    snprintf(out, PATH_MAX, "%s/%s", server->options->state_dir, name);
    return out;
}

static bool remembers_end(const struct sy_server *server)
{
    return server->store != NULL && server->options->attempt != NULL;
}

static uint64_t rounds_merged(const struct sy_server *server)
{
    struct sy_core_view view;
    sy_core_view(server->core, server->now_ns, &view);
    return view.rounds_merged;
}

static void save_success(const struct sy_server *server)
{
    char path[PATH_MAX], text[80];
    struct dl_err err;
    snprintf(text, sizeof text, "%" PRIu64 " %" PRIu64 " %" PRIu64, rounds_merged(server),
             server->spec->training.token_budget, server->spec->training.round_budget);
    if (dl_atomic_file_put(path_of(server, DL_SUCCEEDED_FILE, path), text, strlen(text), &err) != DL_OK) {
        dl_warn("the job's success is not recorded, so a resume would use what is left of its budget error=\"%s\"",
                err.text);
    }
}

/* A job may have finished early, so its tokens do not tell. A higher budget or a rollback voids the record. */
static bool has_succeeded(const struct sy_server *server)
{
    char path[PATH_MAX], text[80], *rest = text;
    dl_file_peek(AT_FDCWD, path_of(server, DL_SUCCEEDED_FILE, path), text, sizeof text);
    uint64_t rounds = strtoull(rest, &rest, 10), token_budget = strtoull(rest, &rest, 10);
    uint64_t round_budget = strtoull(rest, &rest, 10);
    if (rounds > 0 && rounds == rounds_merged(server) &&
        !dl_spec_raises_budget(server->spec, token_budget, round_budget)) {
        return true;
    }
    unlink(path);
    return false;
}

void sy_orders_save_end(const struct sy_server *server, enum dl_stop_result result, const char *message)
{
    char path[PATH_MAX], text[ENDED_TEXT_MAX], old[ENDED_TEXT_MAX];
    struct dl_err err;
    if (server->store != NULL && result == DL_STOP_SUCCEEDED) {
        save_success(server);
    }
    if (!remembers_end(server) || result == DL_STOP_SUCCEEDED) {
        return;
    }
    snprintf(text, sizeof text, "%.128s\n%s\n%s", server->options->attempt, dl_status_result_name((int)result),
             message);
    if (strcmp(dl_file_peek(AT_FDCWD, path_of(server, ENDED_FILE, path), old, sizeof old), text) != 0 &&
        dl_atomic_file_put(path, text, strlen(text), &err) != DL_OK) {
        dl_warn("the job's end is not recorded, so a restart would resume it error=\"%s\"", err.text);
    }
}

void sy_orders_repeat_end(struct sy_server *server)
{
    char path[PATH_MAX], text[ENDED_TEXT_MAX], *rest = text;
    if (server->store != NULL && has_succeeded(server)) {
        sy_core_on_stop_request(server->core, server->now_ns, DL_STOP_SUCCEEDED,
                                "token budget reached, or finished early, before this start: raise it to continue");
    }
    if (!remembers_end(server)) {
        return;
    }
    dl_file_peek(AT_FDCWD, path_of(server, ENDED_FILE, path), text, sizeof text);
    const char *attempt = strsep(&rest, "\n"), *name = strsep(&rest, "\n");
    int result = rest != NULL ? dl_status_result_parse(name) : DL_STATUS_RESULT_NONE;
    if (result != DL_STATUS_RESULT_NONE && strncmp(attempt, server->options->attempt, 128) == 0) {
        dl_info("the job had ended before this start result=%s", name);
        sy_core_on_stop_request(server->core, server->now_ns, (enum dl_stop_result)result, rest);
    }
}

enum dl_rc sy_orders_save_kept(const struct sy_server *server, const char *ids, struct dl_err *err)
{
    char path[PATH_MAX];
    return server->store != NULL ? dl_atomic_file_put(path_of(server, KEPT_FILE, path), ids, strlen(ids), err) : DL_OK;
}

void sy_orders_read_kept(const struct sy_server *server, char *ids, size_t size)
{
    char path[PATH_MAX];
    dl_file_peek(AT_FDCWD, path_of(server, KEPT_FILE, path), ids, size);
}
