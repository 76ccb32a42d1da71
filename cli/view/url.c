/* Asks syncers for their status by their addresses (see url.h). */
#include "cli/view/url.h"

#include <string.h>

#include "common/auth/credential.h"
#include "common/clock.h"
#include "common/mem.h"
#include "operator/poller/poller.h"

#define URL_WAIT_NS (3 * DL_NS_PER_SECOND)

static enum dl_rc view_from_poller(struct op_poller *poller, uint32_t count, struct op_view *view, struct dl_err *err)
{
    int64_t until_ns = dl_now_ns() + URL_WAIT_NS;
    for (uint32_t heard = 0; heard < count && dl_now_ns() < until_ns;) {
        op_poller_turn(poller, dl_now_ns());
        heard = 0;
        for (uint32_t i = 0; i < count; i++) {
            bool is_done = op_poller_view(poller, i, dl_now_ns(), false) != NULL || op_poller_error(poller, i)[0] != 0;
            heard += is_done ? 1 : 0;
        }
        if (heard < count) {
            op_poller_wait(poller, NULL, 0, 50);
        }
    }
    const struct dl_job_status *shards[DL_SPEC_SHARDS_MAX];
    for (uint32_t i = 0; i < count; i++) {
        shards[i] = op_poller_view(poller, i, dl_now_ns(), false);
    }
    struct dl_job_status combined;
    dl_status_init(&combined);
    enum dl_rc rc = dl_status_combine(shards, count, &combined, err);
    if (rc == DL_OK && combined.shards_heard == 0) {
        rc = dl_err_set(err, DL_ENET, "no syncer answers: %s", op_poller_error(poller, 0));
    }
    rc = rc == DL_OK ? op_view_from_status(view, &combined, err) : rc;
    dl_status_release(&combined);
    return rc;
}

static enum dl_rc identify(struct op_poller *poller, const char *token_file, struct dl_err *err)
{
    char token[DL_SECRET_BYTES_MAX];
    enum dl_rc rc = dl_secret_read(token_file, token, err);
    return rc == DL_OK ? op_poller_identify(poller, token, err) : rc;
}

enum dl_rc op_view_from_url(const char *urls, const char *ca, const char *token_file, struct op_view *view,
                            struct dl_err *err)
{
    DL_AUTO_FREE char *copy = strdup(urls);
    char *parts[DL_SPEC_SHARDS_MAX];
    uint32_t count = 0;
    for (char *part = copy, *next; part != NULL && count < DL_SPEC_SHARDS_MAX; part = next) {
        next = strchr(part, ',');
        if (next != NULL) {
            *next++ = 0;
        }
        char *status = strstr(part, "/status");
        if (status != NULL) {
            *status = 0;
        }
        parts[count++] = part;
    }
    struct op_poller *poller = NULL;
    enum dl_rc rc = op_poller_new(count, &poller, err);
    rc = rc == DL_OK && ca != NULL ? op_poller_set_ca(poller, ca, err) : rc;
    rc = rc == DL_OK && token_file != NULL ? identify(poller, token_file, err) : rc;
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        rc = op_poller_set_address(poller, i, parts[i], err);
    }
    rc = rc == DL_OK ? view_from_poller(poller, count, view, err) : rc;
    op_poller_free(poller);
    return rc;
}
