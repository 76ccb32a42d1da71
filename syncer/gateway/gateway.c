/* Accepts the gateway's connections, limits their number, and runs a thread for each. */
#include "syncer/gateway/gateway.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/random.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/conn_limit.h"
#include "common/net/endpoint.h"
#include "common/net/socket.h"
#include "common/os/thread.h"
#include "common/spec/spec.h"
#include "syncer/gateway/relay.h"
#include "syncer/gateway/request.h"
#include "syncer/net/listen.h"

/* Connections that no shard has accepted yet. There is no limit per address, so that a site can be behind one NAT. When
 * this many are open, the address with most of them loses its oldest. */
#define STRANGERS_MAX 256
#define REQUEST_NS (20 * DL_NS_PER_SECOND)
#define SHARD_NS (10 * DL_NS_PER_SECOND)
#define PEER_NS (3 * DL_NS_PER_SECOND) /* Leaves time for a plain connection before a relay gives up. */
#define STACK_BYTES ((size_t)512 * 1024)
#define REAP_MS 100
#define UNSENT_BYTES (64 * 1024) /* Small, because the relay's buffers queue data too. */

struct connection {
    struct dl_limited limited; /* First, so that one converts to the other. */
    LIST_ENTRY(connection) others;
    struct sy_gateway *gateway;
    pthread_t thread;
    atomic_bool is_done;
    struct sy_side client, shard;
    LIST_ENTRY(connection) bonded; /* While the client has a bond, which has this id. */
    char bond_id[SY_BOND_ID_BYTES];
    uint32_t member_count; /* That have joined it. */
};

struct sy_gateway {
    char secret[DL_SECRET_BYTES_MAX], address[SY_ADDRESS_MAX];
    SSL_CTX *server_tls, *client_tls;
    struct dl_expected_server expected;
    struct dl_endpoint shards[DL_SPEC_SHARDS_MAX];
    atomic_uint shard_count; /* Publishes `shards`. */
    int listener, cancel_fd;
    pthread_t acceptor;
    atomic_bool is_stopping;
    atomic_uint forwarding;
    LIST_HEAD(connection_list, connection) connections; /* Owned by the acceptor while it runs. */
    atomic_uint connection_count;
    pthread_mutex_t lock; /* Guards the rest. */
    struct dl_conn_limit strangers;
    struct connection_list bonds;
    uint32_t member_count;
    bool is_in_syncer;
    uint32_t own_shard;
    sy_gateway_progress_fn *progress;
    void *progress_context;
};

/* --- one connection ----------------------------------------------------------------------------------------------- */

static void respond(struct sy_side *client, unsigned status, const char *text)
{
    char response[DL_ERR_TEXT_MAX + 192];
    snprintf(response, sizeof response,
             "HTTP/1.1 %u %s\r\nContent-Type: text/plain\r\nContent-Length: %zu\r\nConnection: close\r\n\r\n%s\n",
             status, status == 200 ? "OK" : "Refused", strlen(text) + 1, text);
    (void)sy_side_write(client, response, strlen(response));
}

static void stop_counting(struct connection *connection)
{
    pthread_mutex_lock(&connection->gateway->lock);
    dl_conn_limit_remove(&connection->gateway->strangers, &connection->limited);
    pthread_mutex_unlock(&connection->gateway->lock);
}

static bool ask_shard(const struct sy_gateway *gateway, const struct sy_request *request, struct sy_side *shard)
{
    if (request->shard >= atomic_load(&gateway->shard_count)) {
        return false;
    }
    const struct dl_endpoint *endpoint = &gateway->shards[request->shard];
    shard->deadline_ns = dl_now_ns() + SHARD_NS;
    return sy_side_connect(shard, endpoint->host, endpoint->port, endpoint->tls ? gateway->client_tls : NULL,
                           &gateway->expected) &&
           sy_side_write(shard, request->forward, strlen(request->forward)) && sy_side_read_head(shard);
}

/* Returns whether the shard is the one in this process, and is loading. */
static bool describe_loading(struct sy_gateway *gateway, uint32_t shard, struct dl_err *answer)
{
    char progress[DL_ERR_TEXT_MAX / 2];
    pthread_mutex_lock(&gateway->lock);
    bool is_loading = gateway->progress != NULL && shard == gateway->own_shard;
    if (is_loading) {
        gateway->progress(gateway->progress_context, progress, sizeof progress);
        dl_err_set(answer, DL_ENET, "shard %u is %s", shard, progress);
    }
    pthread_mutex_unlock(&gateway->lock);
    return is_loading;
}

/* Whether another process has both that shard and a gateway. */
static bool has_peer(struct sy_gateway *gateway, uint32_t shard)
{
    pthread_mutex_lock(&gateway->lock);
    bool is_other = gateway->is_in_syncer && shard != gateway->own_shard;
    pthread_mutex_unlock(&gateway->lock);
    return is_other && shard < atomic_load(&gateway->shard_count);
}

/* Sends `head` to that gateway. It has PEER_NS to accept the connection, and `more_ns` beyond that to answer. */
static bool ask_peer(struct sy_gateway *gateway, uint32_t shard, const char *head, int64_t more_ns,
                     struct sy_side *peer)
{
    peer->deadline_ns = dl_now_ns() + PEER_NS;
    if (!sy_side_connect(peer, gateway->shards[shard].host, strrchr(gateway->address, ':') + 1, gateway->client_tls,
                         &gateway->expected)) {
        return false;
    }
    peer->deadline_ns += more_ns;
    return sy_side_write(peer, head, strlen(head)) && sy_side_read_head(peer);
}

static bool parse_response(const struct sy_side *shard, struct dl_http_head *response)
{
    return dl_http_parse(DL_HTTP_RESPONSE, shard->bytes, shard->size, response) == DL_OK;
}

/* A bond goes to the shard's own gateway. Where a firewall is in the way, its first connection stays a plain one. That
 * gateway can also explain why its shard does not answer. */
static bool get_response(struct sy_gateway *gateway, const struct sy_request *request, struct sy_side *shard,
                         struct dl_http_head *response)
{
    bool is_elsewhere = has_peer(gateway, request->shard);
    if (is_elsewhere && request->bond[0] != 0 && ask_peer(gateway, request->shard, request->to_peer, SHARD_NS, shard)) {
        return parse_response(shard, response);
    }
    return !request->joins && ((ask_shard(gateway, request, shard) && parse_response(shard, response)) ||
                               (is_elsewhere && ask_peer(gateway, request->shard, request->ask_loading, 0, shard) &&
                                parse_response(shard, response) && response->status == 503));
}

/* --- bonds: a load balancer spreads their members, so the gateway nearest to the shard puts them together --- */

/* Answers with the shard's response and the bond's id. Without memory for a bond, the connection stays a plain one. */
static bool begin_bond(struct connection *connection, const struct sy_request *request, size_t head_bytes)
{
    struct sy_side *client = &connection->client, *shard = &connection->shard;
    struct sy_bond *bond = sy_side_reserve(client) ? sy_bond_new(false) : NULL;
    if (bond == NULL) {
        return true;
    }
    char line[sizeof SY_BOND_HEADER + SY_BOND_ID_BYTES + 8];
    snprintf(line, sizeof line, SY_BOND_HEADER ": %s\r\n\r\n", request->bond);
    shard->sent = head_bytes;
    if (!sy_side_write(client, shard->bytes, head_bytes - strlen("\r\n")) ||
        !sy_side_write(client, line, strlen(line)) || !sy_side_hand_over(client, bond)) {
        sy_bond_free(bond);
        return false;
    }
    client->bond = bond;
    memcpy(connection->bond_id, request->bond, sizeof connection->bond_id);
    pthread_mutex_lock(&connection->gateway->lock);
    LIST_INSERT_HEAD(&connection->gateway->bonds, connection, bonded);
    pthread_mutex_unlock(&connection->gateway->lock);
    return true;
}

static void end_bond(struct connection *connection)
{
    if (connection->client.bond != NULL) {
        pthread_mutex_lock(&connection->gateway->lock);
        LIST_REMOVE(connection, bonded);
        connection->gateway->member_count -= connection->member_count;
        pthread_mutex_unlock(&connection->gateway->lock);
        sy_bond_free(dl_take(connection->client.bond));
    }
}

/* Call with the lock. */
static struct connection *find_bond(const struct sy_gateway *gateway, const char *id)
{
    struct connection *first = LIST_FIRST(&gateway->bonds);
    while (first != NULL && CRYPTO_memcmp(first->bond_id, id, SY_BOND_ID_BYTES) != 0) {
        first = LIST_NEXT(first, bonded);
    }
    return first;
}

/* The shard has admitted the first connection, and only its client knows the id. False: there is no such bond, or
 * no room. */
static bool join_bond(struct connection *connection, const struct sy_request *request)
{
    struct sy_gateway *gateway = connection->gateway;
    char accept[DL_WS_ACCEPT_BYTES], response[256];
    pthread_mutex_lock(&gateway->lock);
    bool is_known = find_bond(gateway, request->bond) != NULL && gateway->member_count < SY_GATEWAY_MEMBERS_MAX &&
                    sy_side_reserve(&connection->client);
    pthread_mutex_unlock(&gateway->lock);
    dl_ws_accept(request->key, accept);
    snprintf(response, sizeof response,
             "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
             "Sec-WebSocket-Accept: %s\r\nSec-WebSocket-Protocol: " DL_WIRE_SUBPROTOCOL "\r\n" SY_BOND_HEADER
             ": %s\r\n\r\n",
             accept, request->bond);
    if (is_known && sy_side_write(&connection->client, response, strlen(response))) {
        stop_counting(connection);
        pthread_mutex_lock(&gateway->lock);
        struct connection *first = find_bond(gateway, request->bond);
        if (first != NULL && sy_side_hand_over(&connection->client, first->client.bond)) {
            first->member_count++;
            gateway->member_count++;
        }
        pthread_mutex_unlock(&gateway->lock);
    }
    return is_known;
}

/* --- requests --- */

static void forward(struct connection *connection, const struct sy_request *request,
                    const struct dl_http_head *response)
{
    struct sy_gateway *gateway = connection->gateway;
    bool is_upgrade = response->status == DL_HTTP_SWITCHING;
    if (is_upgrade) {
        stop_counting(connection); /* The shard limits the WebSockets of each token. */
    }
    atomic_fetch_add(&gateway->forwarding, 1);
    if (!is_upgrade || request->bond[0] == 0 || has_peer(gateway, request->shard) ||
        begin_bond(connection, request, response->bytes)) {
        sy_relay(&connection->client, &connection->shard, response);
    }
    sy_side_finish(&connection->client);
    end_bond(connection);
    atomic_fetch_sub(&gateway->forwarding, 1);
}

static void handle(struct connection *connection)
{
    struct sy_gateway *gateway = connection->gateway;
    struct sy_side *client = &connection->client, *shard = &connection->shard;
    struct sy_request request;
    struct dl_http_head response;
    struct dl_err answer;
    unsigned status = sy_request_route(client->bytes, gateway->secret, dl_credential_now(), &request, &answer);
    if (status != 0) {
        respond(client, status, answer.text);
    } else if (describe_loading(gateway, request.shard, &answer)) {
        respond(client, 503, answer.text);
    } else if (request.joins && gateway->connection_count > SY_GATEWAY_CONNECTIONS_MAX / 2) {
        respond(client, 503, "the remaining room is for learners' first connections");
    } else if (request.joins && !has_peer(gateway, request.shard)) {
        if (join_bond(connection, &request)) {
            return;
        }
        respond(client, 404, "there is no such bond, or no room");
    } else if (request.is_about_loading || !get_response(gateway, &request, shard, &response)) {
        respond(client, 503, "the syncer is not running");
    } else {
        forward(connection, &request, &response);
        return;
    }
    sy_side_finish(client);
}

static void *serve(void *argument)
{
    struct connection *connection = argument;
    if (sy_side_accept(&connection->client, connection->gateway->server_tls) &&
        sy_side_read_head(&connection->client)) {
        handle(connection);
    }
    atomic_store(&connection->is_done, true);
    return NULL;
}

/* --- the acceptor ------------------------------------------------------------------------------------------------- */

static int start_thread(pthread_t *thread, void *(*run)(void *), void *argument)
{
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, STACK_BYTES);
    int error = dl_thread_start(thread, &attributes, run, argument);
    pthread_attr_destroy(&attributes);
    return error;
}

static void discard(struct connection *connection)
{
    stop_counting(connection);
    sy_side_close(&connection->client);
    sy_side_close(&connection->shard);
    dl_cleanup_fd(&connection->client.spare_fd);
    free(connection);
}

static void admit(struct sy_gateway *gateway, int fd)
{
    struct sockaddr_storage peer = {0};
    socklen_t size = sizeof peer;
    struct connection *connection =
        gateway->connection_count < SY_GATEWAY_CONNECTIONS_MAX ? calloc(1, sizeof *connection) : NULL;
    if (connection == NULL) {
        close(fd);
        return;
    }
    connection->gateway = gateway;
    connection->client.fd = fd;
    connection->shard.fd = connection->client.spare_fd = -1;
    connection->client.cancel_fd = connection->shard.cancel_fd = gateway->cancel_fd;
    connection->client.deadline_ns = dl_now_ns() + REQUEST_NS;
    dl_socket_wish(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES);
    (void)getpeername(fd, (struct sockaddr *)&peer, &size);
    pthread_mutex_lock(&gateway->lock);
    struct dl_limited *evicted = dl_conn_limit_add(&gateway->strangers, &connection->limited, (struct sockaddr *)&peer);
    pthread_mutex_unlock(&gateway->lock);
    if (evicted != NULL) {
        (void)shutdown(((struct connection *)evicted)->client.fd, SHUT_RDWR);
    }
    if (start_thread(&connection->thread, serve, connection) != 0) {
        discard(connection);
        return;
    }
    LIST_INSERT_HEAD(&gateway->connections, connection, others);
    gateway->connection_count++;
}

static void reap(struct sy_gateway *gateway, bool all)
{
    for (struct connection *connection = LIST_FIRST(&gateway->connections), *next; connection != NULL;
         connection = next) {
        next = LIST_NEXT(connection, others);
        if (all) {
            (void)shutdown(connection->client.fd, SHUT_RDWR); /* A busy relay never waits, and would miss cancel_fd. */
        }
        if (all || atomic_load(&connection->is_done)) {
            pthread_join(connection->thread, NULL);
            LIST_REMOVE(connection, others);
            gateway->connection_count--;
            discard(connection);
        }
    }
}

static void *accept_all(void *argument)
{
    struct sy_gateway *gateway = argument;
    while (!atomic_load(&gateway->is_stopping)) {
        int fd = -1;
        struct dl_err err;
        (void)poll(&(struct pollfd){.fd = gateway->listener, .events = POLLIN}, 1, REAP_MS);
        reap(gateway, false);
        if (sy_listen_accept(gateway->listener, &fd, &err) == DL_OK) {
            admit(gateway, fd);
        }
    }
    return NULL;
}

/* --- start and stop ----------------------------------------------------------------------------------------------- */

static enum dl_rc prepare_tls(struct sy_gateway *gateway, struct dl_err *err)
{
    uint8_t seed[DL_SERVER_SEED_BYTES];
    gateway->server_tls = SSL_CTX_new(TLS_server_method());
    gateway->client_tls = SSL_CTX_new(TLS_client_method());
    if (gateway->server_tls == NULL || gateway->client_tls == NULL ||
        SSL_CTX_set_min_proto_version(gateway->server_tls, TLS1_3_VERSION) != 1) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the gateway's TLS");
    }
    SSL_CTX_set_num_tickets(gateway->server_tls, 0);
    SSL_CTX_set_mode(gateway->client_tls, SSL_MODE_ENABLE_PARTIAL_WRITE);
    SSL_CTX_set_verify(gateway->client_tls, SSL_VERIFY_PEER, NULL);
    dl_server_key_check(gateway->client_tls);
    gateway->expected.is_only = true;
    dl_secret_server_seed(gateway->secret, seed);
    enum dl_rc rc = dl_server_key_use(gateway->server_tls, seed, err);
    explicit_bzero(seed, sizeof seed);
    return rc == DL_OK ? dl_credential_server(gateway->secret, gateway->expected.fingerprint, err) : rc;
}

static void release(struct sy_gateway *gateway)
{
    dl_cleanup_fd(&gateway->listener);
    dl_cleanup_fd(&gateway->cancel_fd);
    SSL_CTX_free(gateway->server_tls);
    SSL_CTX_free(gateway->client_tls);
    pthread_mutex_destroy(&gateway->lock);
    explicit_bzero(gateway->secret, sizeof gateway->secret);
    free(gateway);
}

enum dl_rc sy_gateway_start(const char *listen, const char *secret, struct sy_gateway **out, struct dl_err *err)
{
    uint64_t salt = 0;
    struct sy_gateway *gateway = calloc(1, sizeof *gateway);
    if (gateway == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the gateway");
    }
    snprintf(gateway->secret, sizeof gateway->secret, "%s", secret);
    pthread_mutex_init(&gateway->lock, NULL);
    (void)!getrandom(&salt, sizeof salt, 0);
    dl_conn_limit_init(&gateway->strangers, STRANGERS_MAX, salt);
    gateway->listener = -1;
    gateway->cancel_fd = eventfd(0, EFD_CLOEXEC);
    enum dl_rc rc =
        gateway->cancel_fd >= 0 ? prepare_tls(gateway, err) : dl_err_errno(err, DL_EIO, errno, "start the gateway");
    rc = rc == DL_OK ? sy_listen(listen, &gateway->listener, gateway->address, err) : rc;
    int error = rc == DL_OK ? start_thread(&gateway->acceptor, accept_all, gateway) : 0;
    if (rc != DL_OK || error != 0) {
        release(gateway);
        return rc != DL_OK ? rc : dl_err_errno(err, DL_ENOMEM, error, "start the gateway's thread");
    }
    *out = gateway;
    return DL_OK;
}

enum dl_rc sy_gateway_set_shards(struct sy_gateway *gateway, const char *endpoints, struct dl_err *err)
{
    uint32_t count = 0;
    enum dl_rc rc = dl_endpoints_parse(endpoints, DL_SPEC_SHARDS_MAX, gateway->shards, &count, err);
    atomic_store(&gateway->shard_count, count);
    return rc;
}

void sy_gateway_set_loading(struct sy_gateway *gateway, uint32_t shard, sy_gateway_progress_fn *progress, void *context)
{
    pthread_mutex_lock(&gateway->lock);
    gateway->is_in_syncer = true;
    gateway->own_shard = shard;
    gateway->progress = progress;
    gateway->progress_context = context;
    pthread_mutex_unlock(&gateway->lock);
}

const char *sy_gateway_address(const struct sy_gateway *gateway)
{
    return gateway->address;
}

void sy_gateway_stop(struct sy_gateway *gateway, int64_t drain_ns)
{
    if (gateway == NULL) {
        return;
    }
    int64_t deadline_ns = dl_now_ns() + drain_ns;
    while (atomic_load(&gateway->forwarding) > 0 && dl_now_ns() < deadline_ns) {
        (void)poll(NULL, 0, REAP_MS);
    }
    atomic_store(&gateway->is_stopping, true);
    pthread_join(gateway->acceptor, NULL);
    (void)eventfd_write(gateway->cancel_fd, 1);
    reap(gateway, true);
    release(gateway);
}
