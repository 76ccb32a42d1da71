/* Talks to the syncer shards of a run by their status port. */
#include "cli/run_folder/shards.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/run_folder/certificates.h"
#include "common/curl.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/spec/spec.h"
#include "common/text/quote.h"

#define TIMEOUT_MS 10000L
#define ANSWER_BYTES_MAX (4u << 20)

uint32_t op_shards_count(const struct op_rundir *dir)
{
    uint32_t count = 0;
    char name[48], path[OP_PATH_MAX];
    for (; count < DL_SPEC_SHARDS_MAX; count++) {
        snprintf(name, sizeof name, "state/shard-%u", count);
        op_rundir_path(dir, name, path);
        if (access(path, F_OK) != 0) {
            break;
        }
    }
    return count;
}

bool op_shards_gateway(const struct op_rundir *dir, char out[OP_GATEWAY_ADDRESS_MAX])
{
    char path[OP_PATH_MAX];
    op_rundir_path(dir, OP_GATEWAY_FILE, path);
    DL_AUTO_FILE FILE *file = fopen(path, "re");
    return file != NULL && fgets(out, OP_GATEWAY_ADDRESS_MAX, file) != NULL;
}

enum dl_rc op_shard_ask(const struct op_rundir *dir, uint32_t shard, bool post, const char *path, char **out,
                        struct dl_err *err)
{
    char name[48], file[OP_PATH_MAX], ca[OP_PATH_MAX], url[1024], token[DL_SECRET_BYTES_MAX];
    DL_AUTO_FREE char *address = NULL;
    size_t size = 0;
    snprintf(name, sizeof name, "ports/shard-%u", shard);
    op_rundir_path(dir, name, file);
    enum dl_rc rc = dl_file_read(file, 256, &address, &size, err);
    if (rc != DL_OK) {
        return dl_err_set(err, DL_ENET, "shard %u of the run in %s is not up", shard, dir->path);
    }
    rc = op_rundir_credential(dir, &(struct dl_credential){.holder = DL_HOLDER_ADMIN}, token, err);
    if (rc != DL_OK) {
        return rc;
    }
    bool is_tls = op_certificates_there(dir, ca);
    snprintf(url, sizeof url, "http%s://%.*s%s", is_tls ? "s" : "", (int)strcspn(address, "\r\n"), address, path);
    struct dl_buf body;
    long status = 0;
    dl_buf_init(&body, ANSWER_BYTES_MAX);
    struct dl_curl_options request = {
        .url = url, .token = token, .timeout_ms = TIMEOUT_MS, .is_post = post, .body = &body};
    if (dl_curl_perform(request, is_tls ? ca : NULL, &status, err) != DL_OK) {
        rc = dl_err_wrap(err, "syncer %u does not answer (if the run has ended, first use `diloco run --resume %s`)",
                         shard, DL_SHELL_WORD(dir->path));
    }
    char *text = dl_buf_take(&body);
    if (rc == DL_OK && (text == NULL || status / 100 != 2)) {
        rc =
            dl_err_set(err, DL_EINVAL, "shard %u says: %.*s", shard, text == NULL ? 0 : (int)strcspn(text, "\n"), text);
    }
    if (rc != DL_OK) {
        free(text);
        return rc;
    }
    *out = text;
    return DL_OK;
}
