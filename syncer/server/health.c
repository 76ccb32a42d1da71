/* The health port: a thread of its own answers probes there, so that they are answered while the syncer restores its
 * state, and however busy the network thread is. Status and metrics are made by the network thread, on demand.
 *
 * On Kubernetes this port is the only one that a person reaches through the API server. So `diloco ban` sends its order
 * here: GET /ban?order=ORDER, signed with the job's secret. Orders for invitations come the same way, and so do
 * the commands of common/auth/command.h. */
#include "syncer/server/health.h"

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>

#include "common/auth/credential.h"
#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/net/serve.h"
#include "common/storage_notices.h"
#include "syncer/server/access.h"
#include "syncer/server/fragments.h"
#include "syncer/server/http.h"
#include "syncer/server/pages.h"
#include "syncer/server/rounds.h"
#include "syncer/server/sites.h"

/* The event loop turns several times a second. When it has stood still for so long it hangs, and probes say so. */
#define HANGS_NS (60 * DL_NS_PER_SECOND)

#define BAN_PATH "/ban"
#define COMMAND_PATH "/" DL_COMMAND_PAGE
#define COMMAND_BIT (2u << SY_PAGES)
#define ORDER_QUERY "order="
#define ORDERS_BIT (1u << SY_PAGES) /* In `wanted` and `made_bits`, beside the pages. */
#define ORDERS_MAX 16               /* At a time. */

struct order {
    bool is_ban;
    struct dl_ban ban;
    struct dl_grant grant;
};

struct sy_health {
    bool is_private;        /* Only probes are answered. */
    const char *secret;     /* The job's, borrowed. */
    struct dl_serve *serve; /* Used by the health thread alone. */
    pthread_t thread;
    int wake_fd; /* Wakes the health thread: pages are there, or it is to end. */
    atomic_bool is_ending;
    _Atomic(const char *) unready; /* What /readyz says; NULL: the syncer is ready. */
    atomic_bool is_electing;
    atomic_uint restored, to_restore;      /* Fragments, until the loop runs; otherwise `to_restore` is 0. */
    _Atomic(struct lws_context *) context; /* Wakes the network thread; NULL while its loop does not run. */
    atomic_int_fast64_t turned_ns;         /* When the loop last turned. */
    atomic_uint wanted;                    /* Pages that are to be made: a bit each. */
    pthread_mutex_t lock;
    char *made[SY_PAGES]; /* Pages on their way to the health thread; guarded by `lock`. */
    unsigned made_bits;   /* Pages that were made; without memory for it, `made` is NULL. Guarded by `lock`. */
    struct order orders[ORDERS_MAX]; /* On their way to the network thread; guarded by `lock`. */
    uint32_t order_count;
    bool is_banned;            /* The last bans are stored. */
    char *invitations;         /* The response to the last orders for invitations. Guarded by `lock`. */
    bool has_command;          /* One at a time, since all waiting requests get the same response. Health thread. */
    struct dl_command command; /* Written before COMMAND_BIT is set in `wanted`. */
    char *response;            /* The response to it. Guarded by `lock`. */
};

static bool read_order(const char *secret, const char *query, struct order *order)
{
    if (strncmp(query, ORDER_QUERY, strlen(ORDER_QUERY)) != 0) {
        return false;
    }
    const char *text = query + strlen(ORDER_QUERY);
    return order->is_ban
               ? dl_ban_check(secret, text, dl_credential_now(), &order->ban) && order->ban.id < DL_SPEC_LEARNERS_MAX
               : dl_grant_order_check(secret, text, dl_credential_now(), &order->grant);
}

static void refuse_order(bool is_signed, struct dl_answer *answer)
{
    answer->status = is_signed ? 503 : 403;
    dl_buf_puts(&answer->body, is_signed
                                   ? "not now: try again\n"
                                   : "this is no order of somebody who has the job's secret, or it has expired\n");
}

/* Returns true when the request is answered: it is no order, or cannot be carried out now. */
static bool take_order(struct sy_health *health, struct lws_context *loop, bool is_ban, struct dl_answer *answer)
{
    struct order order = {.is_ban = is_ban};
    bool is_order = read_order(health->secret, answer->query, &order);
    pthread_mutex_lock(&health->lock);
    bool has_room = is_order && loop != NULL && health->order_count < ORDERS_MAX;
    if (has_room) {
        health->orders[health->order_count++] = order;
    }
    pthread_mutex_unlock(&health->lock);
    if (has_room) {
        atomic_fetch_or(&health->wanted, ORDERS_BIT);
        lws_cancel_service(loop);
        return false;
    }
    refuse_order(is_order, answer);
    return true;
}

/* Like take_order. */
static bool take_command(struct sy_health *health, struct lws_context *loop, struct dl_answer *answer)
{
    struct dl_command command;
    bool is_signed =
        strncmp(answer->query, ORDER_QUERY, strlen(ORDER_QUERY)) == 0 &&
        dl_command_verify(health->secret, answer->query + strlen(ORDER_QUERY), dl_credential_now(), &command);
    if (!is_signed || loop == NULL || health->has_command) {
        refuse_order(is_signed, answer);
        return true;
    }
    health->has_command = true;
    health->command = command;
    atomic_fetch_or(&health->wanted, COMMAND_BIT);
    lws_cancel_service(loop);
    return false;
}

static void run_command(struct sy_server *server, struct sy_health *health)
{
    char *response = sy_http_run_signed(server, &health->command);
    pthread_mutex_lock(&health->lock);
    health->response = response;
    health->made_bits |= COMMAND_BIT;
    pthread_mutex_unlock(&health->lock);
}

static void carry_out_orders(struct sy_server *server, struct sy_health *health)
{
    struct order orders[ORDERS_MAX];
    struct dl_err err;
    pthread_mutex_lock(&health->lock);
    uint32_t count = health->order_count;
    memcpy(orders, health->orders, sizeof orders);
    health->order_count = 0;
    pthread_mutex_unlock(&health->lock);
    bool is_banned = true;
    for (uint32_t i = 0; i < count; i++) {
        enum dl_role role = orders[i].ban.is_evaluator ? DL_ROLE_EVALUATOR : DL_ROLE_LEARNER;
        if (!orders[i].is_ban) {
            sy_sites_order(server, &orders[i].grant);
        } else if (sy_access_ban(server, role, orders[i].ban.id, SY_GENERATION_NOW, &err) != DL_OK) {
            dl_error("a ban is not stored: %s", err.text);
            is_banned = false;
        }
    }
    sy_server_actions(server);
    char *invitations = sy_sites_invitations_json(server);
    pthread_mutex_lock(&health->lock);
    health->is_banned = is_banned;
    free(health->invitations);
    health->invitations = invitations;
    health->made_bits |= ORDERS_BIT;
    pthread_mutex_unlock(&health->lock);
}

void sy_health_describe_restoring(void *health, char *out, size_t size)
{
    const struct sy_health *own = health;
    unsigned count = own != NULL ? atomic_load(&own->to_restore) : 0;
    if (count > 0) {
        snprintf(out, size, DL_NOTICE_RESTORING ": %u of %u fragments", atomic_load(&own->restored), count);
    } else {
        snprintf(out, size, DL_NOTICE_RESTORING);
    }
}

static bool on_request(void *context, const char *path, struct dl_answer *answer)
{
    struct sy_health *health = context;
    struct lws_context *loop = atomic_load(&health->context);
    const char *unready = atomic_load(&health->unready);
    char progress[64];
    if (atomic_load(&health->to_restore) > 0) {
        sy_health_describe_restoring(health, progress, sizeof progress - 1);
        memcpy(progress + strlen(progress), "\n", sizeof "\n");
        unready = progress;
    }
    int page = health->is_private ? -1 : sy_page_find(path);
    if (page >= 0 && loop != NULL) {
        atomic_fetch_or(&health->wanted, 1u << page);
        lws_cancel_service(loop);
        return false;
    }
    if (strcmp(path, BAN_PATH) == 0 || strcmp(path, SY_INVITATIONS_PATH) == 0) {
        return take_order(health, loop, strcmp(path, BAN_PATH) == 0, answer);
    }
    if (strcmp(path, COMMAND_PATH) == 0) {
        return take_command(health, loop, answer);
    }
    if (strcmp(path, "/healthz") == 0) {
        bool hangs = loop != NULL && dl_now_ns() - atomic_load(&health->turned_ns) > HANGS_NS;
        answer->status = hangs ? 503 : 200;
        dl_buf_puts(&answer->body, hangs ? "the network thread hangs\n" : "ok\n");
    } else if (page >= 0) { /* During an election the syncer is ready, because learners must reach it. */
        answer->status = 503;
        const char *otherwise = atomic_load(&health->is_electing) ? DL_NOTICE_ELECTING "\n" : "not now: try again\n";
        dl_buf_puts(&answer->body, unready != NULL ? unready : otherwise);
    } else if (strcmp(path, "/readyz") == 0) {
        answer->status = unready != NULL ? 503 : 200;
        dl_buf_puts(&answer->body, unready != NULL ? unready : "ready\n");
    } else {
        answer->status = 404;
        dl_buf_puts(&answer->body, "nothing here; try /healthz /readyz /status /metrics /checkpoints\n");
    }
    return true;
}

/* Sends the pages that the network thread has made. */
static void send_pages(struct sy_health *health)
{
    char *made[SY_PAGES];
    pthread_mutex_lock(&health->lock);
    unsigned bits = health->made_bits;
    bool is_banned = health->is_banned;
    DL_AUTO_FREE char *invitations = dl_take(health->invitations);
    DL_AUTO_FREE char *response = dl_take(health->response);
    health->made_bits = 0;
    memcpy(made, health->made, sizeof made);
    memset(health->made, 0, sizeof health->made);
    pthread_mutex_unlock(&health->lock);
    for (int page = 0; page < SY_PAGES; page++) {
        if ((bits >> page & 1) != 0) {
            dl_serve_finish(health->serve, sy_pages[page].path, sy_pages[page].type, made[page]);
        }
        free(made[page]);
    }
    if ((bits & COMMAND_BIT) != 0) {
        dl_serve_finish(health->serve, COMMAND_PATH, "text/plain; charset=utf-8", response);
        health->has_command = false;
    }
    if ((bits & ORDERS_BIT) != 0) {
        dl_serve_finish(health->serve, SY_INVITATIONS_PATH, "application/json", invitations);
        dl_serve_finish(health->serve, BAN_PATH, "text/plain; charset=utf-8", is_banned ? "banned\n" : NULL);
    }
}

static void *run(void *argument)
{
    struct sy_health *health = argument;
    struct pollfd fds[] = {{.fd = dl_serve_fd(health->serve), .events = POLLIN},
                           {.fd = health->wake_fd, .events = POLLIN}};
    while (!atomic_load(&health->is_ending)) {
        uint64_t count;
        (void)poll(fds, DL_COUNT_OF(fds), -1);
        if (fds[1].revents != 0 && read(health->wake_fd, &count, sizeof count) > 0) {
            send_pages(health);
        }
        dl_serve_turn(health->serve);
    }
    send_pages(health); /* Those that were made last. */
    return NULL;
}

static void wake(const struct sy_health *health)
{
    uint64_t one = 1;
    (void)!write(health->wake_fd, &one, sizeof one);
}

enum dl_rc sy_health_start(struct sy_server *server, int listener, struct dl_err *err)
{
    struct sy_health *health = calloc(1, sizeof *health);
    if (health == NULL) {
        close(listener);
        return dl_err_set(err, DL_ENOMEM, "starting the health port: no memory");
    }
    health->is_private = server->options->is_private;
    health->secret = server->options->token;
    atomic_init(&health->unready, DL_NOTICE_RESTORING "\n");
    pthread_mutex_init(&health->lock, NULL);
    enum dl_rc rc = dl_serve_new(listener, on_request, health, &health->serve, err);
    health->wake_fd = rc == DL_OK ? eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK) : -1;
    if (rc == DL_OK && health->wake_fd < 0) {
        rc = dl_err_errno(err, DL_EIO, errno, "starting the health port");
    }
    int error = rc == DL_OK ? pthread_create(&health->thread, NULL, run, health) : 0;
    if (error != 0) {
        rc = dl_err_errno(err, DL_ENOMEM, error, "starting the thread of the health port");
    }
    if (rc != DL_OK) {
        dl_serve_free(health->serve);
        dl_cleanup_fd(&health->wake_fd);
        free(health);
        return rc;
    }
    server->health = health;
    return DL_OK;
}

void sy_health_restoring(struct sy_server *server, uint32_t fragments_done)
{
    if (server->health != NULL) {
        atomic_store(&server->health->restored, fragments_done);
        atomic_store(&server->health->to_restore, server->fragments->count);
    }
}

void sy_health_turn(struct sy_server *server)
{
    struct sy_health *health = server->health;
    if (health == NULL) {
        return;
    }
    atomic_store(&health->turned_ns, dl_now_ns());
    atomic_store(&health->unready, sy_unready_text(server));
    atomic_store(&health->to_restore, 0);
    atomic_store(&health->is_electing, server->is_electing);
    atomic_store(&health->context, server->is_electing ? NULL : server->context);
    unsigned wanted = atomic_exchange(&health->wanted, 0);
    if (wanted == 0) {
        return;
    }
    server->now_ns = dl_now_ns();
    if ((wanted & COMMAND_BIT) != 0) {
        run_command(server, health);
    }
    if ((wanted & ORDERS_BIT) != 0) {
        carry_out_orders(server, health);
    }
    for (int page = 0; page < SY_PAGES; page++) {
        char *text = (wanted >> page & 1) != 0 ? sy_pages[page].make(server) : NULL;
        pthread_mutex_lock(&health->lock);
        if (text != NULL) {
            free(health->made[page]);
            health->made[page] = text;
        }
        health->made_bits |= wanted & 1u << page;
        pthread_mutex_unlock(&health->lock);
    }
    wake(health);
}

void sy_health_leave(struct sy_server *server)
{
    if (server->health != NULL) {
        sy_health_turn(server); /* Whoever asked before the loop ended is answered. */
        atomic_store(&server->health->context, NULL);
    }
}

void sy_health_stop(struct sy_server *server)
{
    struct sy_health *health = dl_take(server->health);
    if (health == NULL) {
        return;
    }
    atomic_store(&health->is_ending, true);
    wake(health);
    pthread_join(health->thread, NULL);
    dl_serve_free(health->serve);
    for (int page = 0; page < SY_PAGES; page++) {
        free(health->made[page]);
    }
    close(health->wake_fd);
    pthread_mutex_destroy(&health->lock);
    free(health);
}
