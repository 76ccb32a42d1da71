/* Learns the syncers' addresses from their port files, and passes them to the poller. */
#include "cli/supervisor/endpoints.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "cli/run_folder/certificates.h"
#include "common/mem.h"

enum dl_rc op_endpoints_secure(struct op_supervisor *s, struct dl_err *err)
{
    bool is_there = op_certificates_there(&s->dir, s->endpoints->ca);
    if (!is_there && s->options->tls) {
        enum dl_rc rc = op_certificates_make(&s->dir, err);
        if (rc != DL_OK) {
            return rc;
        }
        is_there = op_certificates_there(&s->dir, s->endpoints->ca);
    }
    return is_there ? op_poller_set_ca(s->poller, s->endpoints->ca, err) : DL_OK;
}

bool op_endpoints_read_port(struct op_supervisor *s, uint32_t shard)
{
    char name[48], path[OP_PATH_MAX], text[64] = "";
    snprintf(name, sizeof name, "ports/shard-%u", shard);
    op_rundir_path(&s->dir, name, path);
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t got = fd >= 0 ? read(fd, text, sizeof text - 1) : 0;
    char *end = got > 0 ? strchr(text, '\n') : NULL;
    if (end == NULL) {
        return false;
    }
    *end = 0;
    snprintf(s->endpoints->addresses[shard], sizeof s->endpoints->addresses[0], "%s", text);
    struct dl_err err;
    return op_poller_set_address(s->poller, shard, text, &err) == DL_OK;
}

bool op_endpoints_are_known(const struct op_supervisor *s)
{
    bool all = true;
    for (uint32_t i = 0; i < s->spec->syncer.shards; i++) {
        all = all && s->endpoints->addresses[i][0] != 0;
    }
    return all;
}

void op_endpoints_text(const struct op_supervisor *s, char out[OP_ENDPOINTS_BYTES_MAX])
{
    size_t used = 0;
    for (uint32_t i = 0; i < s->spec->syncer.shards; i++) {
        used += (size_t)snprintf(out + used, (size_t)OP_ENDPOINTS_BYTES_MAX - used, "%sws%s://%s", i > 0 ? "," : "",
                                 s->endpoints->ca[0] != 0 ? "s" : "", s->endpoints->addresses[i]);
    }
}
