/* Probes the site's other relay, and says where connections go (upstream.h). */
#include "syncer/site/upstream.h"

#include <stdatomic.h>
#include <string.h>

#include "common/auth/credential.h"
#include "common/mem.h"
#include "common/os/thread.h"

#define UNDECIDED UINT64_MAX
#define RETRY_NS (5 * DL_NS_PER_SECOND)
#define DOUBLINGS_MAX 7u /* A relay may pass the probe and yet not work, and each return to it costs a reconnect. */

struct sy_upstream {
    int cancel_fd;
    pthread_t prober;
    /* Where connections belong: 0 or `number`. While it is UNDECIDED, those that work stay where they are. */
    atomic_uint_least64_t choice;
    pthread_mutex_t lock; /* Guards the rest, and changes of `choice`. */
    pthread_cond_t changed;
    struct sy_route route;
    uint64_t number; /* Grows with every address. */
    uint32_t failures;
    int64_t probe_ns;
    bool is_new, is_stopping;
};

static bool is_reachable(const struct sy_route *route, int cancel_fd)
{
    DL_AUTO_FREE struct sy_websocket *ws = malloc(sizeof *ws);
    if (ws == NULL) {
        return false;
    }
    sy_websocket_init(ws, SY_TOWARD_SYNCER, cancel_fd);
    ws->deadline_ns = dl_now_ns() + SY_UPSTREAM_OPEN_NS;
    bool is_near = sy_websocket_is_near(ws, route);
    sy_websocket_close(ws);
    return is_near;
}

/* Call with the lock, which it gives up meanwhile. */
static void probe(struct sy_upstream *upstream)
{
    const struct sy_route route = upstream->route;
    uint64_t number = upstream->number;
    pthread_mutex_unlock(&upstream->lock);
    bool has_passed = is_reachable(&route, upstream->cancel_fd);
    pthread_mutex_lock(&upstream->lock);
    if (number == upstream->number) {
        atomic_store(&upstream->choice, has_passed ? number : UNDECIDED);
        upstream->probe_ns = dl_now_ns() + RETRY_NS;
        upstream->is_new = false;
        pthread_cond_broadcast(&upstream->changed);
    }
}

static void *keep_probing(void *argument)
{
    struct sy_upstream *upstream = argument;
    pthread_mutex_lock(&upstream->lock);
    while (!upstream->is_stopping) {
        if (atomic_load(&upstream->choice) != UNDECIDED) {
            pthread_cond_wait(&upstream->changed, &upstream->lock);
        } else if (dl_now_ns() < upstream->probe_ns) {
            const struct timespec until = {upstream->probe_ns / DL_NS_PER_SECOND,
                                           upstream->probe_ns % DL_NS_PER_SECOND};
            (void)pthread_cond_timedwait(&upstream->changed, &upstream->lock, &until);
        } else {
            probe(upstream);
        }
    }
    pthread_mutex_unlock(&upstream->lock);
    return NULL;
}

static void release(struct sy_upstream *upstream)
{
    pthread_cond_destroy(&upstream->changed);
    pthread_mutex_destroy(&upstream->lock);
    free(upstream);
}

enum dl_rc sy_upstream_new(const char *token, SSL_CTX *tls, int cancel_fd, struct sy_upstream **out, struct dl_err *err)
{
    uint8_t seed[DL_SERVER_SEED_BYTES];
    pthread_condattr_t monotonic;
    struct sy_upstream *upstream = calloc(1, sizeof *upstream);
    if (upstream == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    upstream->cancel_fd = cancel_fd;
    upstream->route = (struct sy_route){.tls = tls, .token = token, .server.is_only = true};
    pthread_mutex_init(&upstream->lock, NULL);
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&upstream->changed, &monotonic);
    pthread_condattr_destroy(&monotonic);
    dl_secret_server_seed(token, seed);
    enum dl_rc rc = dl_server_key_fingerprint(seed, upstream->route.server.fingerprint, err);
    explicit_bzero(seed, sizeof seed);
    int error = rc == DL_OK ? dl_thread_start(&upstream->prober, NULL, keep_probing, upstream) : 0;
    if (rc != DL_OK || error != 0) {
        release(upstream);
        return rc != DL_OK ? rc : dl_err_errno(err, DL_ENOMEM, error, "start a thread");
    }
    *out = upstream;
    return DL_OK;
}

void sy_upstream_free(struct sy_upstream *upstream)
{
    if (upstream == NULL) {
        return;
    }
    pthread_mutex_lock(&upstream->lock);
    upstream->is_stopping = true;
    pthread_cond_broadcast(&upstream->changed);
    pthread_mutex_unlock(&upstream->lock);
    pthread_join(upstream->prober, NULL);
    release(upstream);
}

void sy_upstream_set(struct sy_upstream *upstream, const struct dl_endpoint *relay)
{
    pthread_mutex_lock(&upstream->lock);
    upstream->route.endpoint = relay != NULL ? *relay : (struct dl_endpoint){0};
    upstream->route.endpoint.tls = true;
    upstream->number++;
    upstream->failures = 0;
    upstream->probe_ns = 0;
    upstream->is_new = relay != NULL;
    atomic_store(&upstream->choice, relay != NULL ? UNDECIDED : 0);
    pthread_cond_broadcast(&upstream->changed);
    pthread_mutex_unlock(&upstream->lock);
}

uint64_t sy_upstream_choose(struct sy_upstream *upstream, struct sy_route *route)
{
    pthread_mutex_lock(&upstream->lock);
    while (upstream->is_new) {
        pthread_cond_wait(&upstream->changed, &upstream->lock);
    }
    uint64_t choice = atomic_load(&upstream->choice);
    *route = upstream->route;
    pthread_mutex_unlock(&upstream->lock);
    return choice != UNDECIDED ? choice : 0;
}

void sy_upstream_on_failure(struct sy_upstream *upstream, uint64_t choice)
{
    pthread_mutex_lock(&upstream->lock);
    if (atomic_load(&upstream->choice) == choice) {
        atomic_store(&upstream->choice, UNDECIDED);
        upstream->probe_ns = dl_now_ns() + (RETRY_NS << upstream->failures);
        upstream->failures += upstream->failures < DOUBLINGS_MAX;
        pthread_cond_broadcast(&upstream->changed);
    }
    pthread_mutex_unlock(&upstream->lock);
}

bool sy_upstream_has_moved(const struct sy_upstream *upstream, uint64_t choice)
{
    uint64_t now = atomic_load(&upstream->choice);
    return now != UNDECIDED && now != choice;
}
