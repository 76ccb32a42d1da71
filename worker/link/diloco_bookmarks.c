/* The public calls that store the state of a data iterator with the job, and fetch it. */
#include <assert.h>
#include <string.h>

#include "common/clock.h"
#include "common/wire/table.h"
#include "worker/link/core/bookmarks.h"
#include "worker/link/diloco_internal.h"

#define ANSWER_SECONDS 30 /* The largest bookmark crosses 250 kbit/s in that time, and no watchdog is so impatient. */

static_assert(DILOCO_BOOKMARK_MAX == DL_WIRE_RECORD_MAX, "the public limit is that of the wire");

static int check(const struct diloco *d, uint64_t key, uint64_t position, struct diloco_error *error)
{
    if (d == NULL || d->phase == WK_PHASE_OPEN || d->batch == 0) {
        return wk_set_error(error, DILOCO_EINVAL,
                            "bookmark: only for a learner that has joined after diloco_lease_data");
    }
    return key <= DL_WIRE_COUNTER_MAX && position <= DL_WIRE_COUNTER_MAX
               ? DILOCO_CONTINUE
               : wk_set_error(error, DILOCO_EINVAL, "bookmark: key and position must not exceed 2^62");
}

static bool is_state(const char *state)
{
    size_t length = 0;
    while (state != NULL && state[length] >= ' ' && state[length] <= '~') {
        length++;
    }
    return length > 0 && length <= DILOCO_BOOKMARK_MAX && state[length] == 0;
}

int diloco_keep_bookmark(struct diloco *d, uint64_t key, uint64_t position, const char *state,
                         struct diloco_error *error)
{
    int code = check(d, key, position, error);
    if (code != DILOCO_CONTINUE) {
        return code;
    }
    if (!is_state(state)) {
        return wk_set_error(error, DILOCO_EINVAL, "bookmark: the state must be 1 to %u printable ASCII characters",
                            DILOCO_BOOKMARK_MAX);
    }
    pthread_mutex_lock(&d->hub.lock);
    bool is_kept = wk_bookmarks_keep(d->hub.link, key, position, state);
    pthread_mutex_unlock(&d->hub.lock);
    return is_kept ? DILOCO_CONTINUE : wk_set_error(error, DILOCO_ENOMEM, "bookmark: no memory for the state");
}

int diloco_find_bookmark(struct diloco *d, uint64_t key, uint64_t position, char *out, uint32_t size,
                         struct diloco_error *error)
{
    int code = check(d, key, position, error);
    if (code != DILOCO_CONTINUE) {
        return code;
    }
    int64_t until_ns = dl_now_ns() + ANSWER_SECONDS * DL_NS_PER_SECOND;
    pthread_mutex_lock(&d->hub.lock);
    wk_bookmarks_ask(d->hub.link, key, position);
    while (wk_bookmarks_answer(d->hub.link) == NULL && dl_now_ns() < until_ns) {
        wk_wait_until(&d->hub, until_ns);
    }
    const char *state = wk_bookmarks_answer(d->hub.link);
    if (state == NULL) {
        code = wk_set_error(error, DILOCO_ETIMEOUT, "bookmark: the syncer did not answer within %d s", ANSWER_SECONDS);
    } else if (out == NULL || strlen(state) >= size) {
        code = wk_set_error(error, DILOCO_EINVAL, "bookmark: %zu bytes are needed", strlen(state) + 1);
    } else {
        memcpy(out, state, strlen(state) + 1);
    }
    pthread_mutex_unlock(&d->hub.lock);
    return code;
}
