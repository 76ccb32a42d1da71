/* Writes and reads the orders that outlast the process (see orders.h). */
#include "syncer/server/orders.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "common/log.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/status/status.h"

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

void sy_orders_save_end(const struct sy_server *server, enum dl_stop_result result, const char *message)
{
    char path[PATH_MAX], text[ENDED_TEXT_MAX], old[ENDED_TEXT_MAX];
    struct dl_err err;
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
