/* Opens a connection to a syncer shard, step by step: looks up the name, connects, secures, and upgrades to a
 * WebSocket. */
#include <netdb.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/stat.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/socket.h"
#include "worker/link/net/channel_internal.h"

#define RELAY_UNSENT_BYTES (128 * 1024)

static const struct dl_proxy *proxy_of(const struct wk_channel *channel)
{
    static const struct dl_proxy none;
    return channel->detour.is_taken ? &none : &channel->hub->proxies[channel->shard];
}

static void begin_upgrade(struct wk_channel *channel)
{
    const struct dl_endpoint *endpoint = &channel->endpoint;
    uint8_t nonce[16];
    for (size_t i = 0; i < sizeof nonce; i += 4) {
        wk_channel_mask_key(channel, nonce + i);
    }
    dl_ws_key(nonce, channel->key);
    struct dl_err err;
    uint8_t *request = wk_outbox_space(&channel->out);
    enum dl_rc rc = dl_ws_request(endpoint->host, endpoint->port, endpoint->path, channel->hub->token, channel->key,
                                  (char *)request, channel->out.capacity, &err);
    if (rc != DL_OK) {
        wk_channel_fail(channel, &err);
        return;
    }
    channel->state = WK_CHANNEL_UPGRADING;
    if (!channel->detour.is_taken) {
        channel->connect_by_ns = INT64_MAX; /* From here the link's own bound holds. */
    }
    wk_outbox_put(&channel->out, strlen((const char *)request));
    (void)wk_channel_flush(channel);
}

void wk_channel_secure(struct wk_channel *channel)
{
    struct dl_err err;
    enum dl_rc rc = dl_stream_handshake(&channel->stream, &err);
    if (rc == DL_OK) {
        begin_upgrade(channel);
    } else if (rc != DL_AGAIN) {
        wk_channel_fail(channel, &err);
    }
}

/* Certificates from files end, and are renewed while the learner trains: so each connection reads them anew. NULL:
 * there are none, or they cannot be used now, as between the renewal of a certificate and that of its key. */
static SSL_CTX *read_certificates(const struct wk_hub *hub)
{
    struct dl_err ignored;
    SSL_CTX *tls = NULL;
    bool has_files = hub->ca_file != NULL || hub->cert_file != NULL;
    return has_files && dl_tls_new(hub->ca_file, hub->cert_file, hub->key_file, &tls, &ignored) == DL_OK ? tls : NULL;
}

/* The syncer is at the other end: TLS and the upgrade are with it, whatever lies between. */
static void begin_secure(struct wk_channel *channel)
{
    const struct wk_hub *hub = channel->hub;
    const struct dl_endpoint *endpoint = &channel->endpoint;
    struct dl_err err;
    channel->state = WK_CHANNEL_SECURING;
    SSL_CTX *renewed = endpoint->tls ? read_certificates(hub) : NULL;
    SSL_CTX *tls = renewed != NULL ? renewed : endpoint->tls ? hub->tls : NULL;
    const struct dl_expected_server *server = channel->detour.is_taken ? &hub->relay_key : &hub->syncer;
    enum dl_rc rc = dl_stream_open(&channel->stream, channel->stream.fd, tls, endpoint->host, server, &err);
    SSL_CTX_free(renewed); /* The connection keeps it as long as it lasts. */
    if (rc != DL_OK) {
        wk_channel_fail(channel, &err);
        return;
    }
    wk_channel_secure(channel);
}

static void begin_tunnel(struct wk_channel *channel)
{
    const struct dl_endpoint *endpoint = &channel->endpoint;
    struct dl_err err;
    wk_outbox_clear(&channel->out); /* What was to be said to an address that did not answer. */
    channel->in_have = 0;
    char *request = (char *)wk_outbox_space(&channel->out);
    enum dl_rc rc = dl_stream_open(&channel->stream, channel->stream.fd, NULL, endpoint->host, NULL, &err);
    if (rc == DL_OK) {
        rc = dl_proxy_request(proxy_of(channel), endpoint->host, endpoint->port, request, channel->out.capacity, &err);
    }
    if (rc != DL_OK) {
        wk_channel_fail(channel, &err);
        return;
    }
    channel->state = WK_CHANNEL_TUNNELLING;
    wk_outbox_put(&channel->out, strlen(request));
    (void)wk_channel_flush(channel);
}

void wk_channel_read_tunnel(struct wk_channel *channel)
{
    const struct dl_endpoint *endpoint = &channel->endpoint;
    struct dl_err err;
    size_t got = 0, space = WK_IN_BYTES - channel->in_have;
    enum dl_rc rc = dl_stream_read(&channel->stream, NULL, 0, channel->in + channel->in_have, space, &got, &err);
    if (rc == DL_OK) {
        channel->in_have += got; /* Nobody speaks behind the answer before we do. */
        rc = dl_proxy_answer(proxy_of(channel), (const char *)channel->in, channel->in_have, &err);
        if (rc == DL_AGAIN && channel->in_have == WK_IN_BYTES) {
            rc = dl_err_set(&err, DL_ENET, "the answer is too long");
        }
    }
    if (rc == DL_AGAIN) {
        return;
    }
    channel->in_have = 0;
    if (rc != DL_OK) {
        dl_err_wrap(&err, "connect to %s:%s through proxy %s:%s", endpoint->host, endpoint->port,
                    proxy_of(channel)->host, proxy_of(channel)->port);
        wk_channel_fail(channel, &err);
        return;
    }
    begin_secure(channel);
}

/* Host and port that the connection is made to. */
static void next_hop(const struct wk_channel *channel, const char **host, const char **port)
{
    const struct dl_endpoint *endpoint = &channel->endpoint;
    bool is_direct = proxy_of(channel)->host[0] == 0;
    *host = is_direct ? endpoint->host : proxy_of(channel)->host;
    *port = is_direct ? endpoint->port : proxy_of(channel)->port;
}

void wk_channel_connected(struct wk_channel *channel)
{
    const char *host, *port;
    struct dl_err err;
    next_hop(channel, &host, &port);
    if (dl_stream_connected(&channel->stream, host, port, &err) != DL_OK) {
        wk_channel_try_next_address(channel, &err);
        return;
    }
    int fd = channel->stream.fd;
    struct stat status;
    uint64_t inode = fstat(fd, &status) == 0 ? status.st_ino : 0;
    pthread_mutex_lock(&channel->hub->lock);
    channel->hub->socket_inodes[channel->shard] = inode;
    pthread_mutex_unlock(&channel->hub->lock);
    if (channel->hub->connected != NULL && !channel->detour.is_taken) {
        channel->hub->connected(channel->hub, fd);
    }
    if (proxy_of(channel)->host[0] != 0) {
        begin_tunnel(channel);
    } else {
        begin_secure(channel);
    }
}

void wk_channel_try_next_address(struct wk_channel *channel, const struct dl_err *last)
{
    const char *host, *port;
    struct dl_err err = *last;
    next_hop(channel, &host, &port);
    if (dl_stream_connect(&channel->stream, &channel->next_address, host, port, &err) != DL_OK) {
        wk_channel_fail(channel, &err);
        return;
    }
    channel->state = WK_CHANNEL_CONNECTING;
    if (!channel->detour.is_taken) {
        channel->connect_by_ns = channel->now_ns + WK_CONNECT_SECONDS * DL_NS_PER_SECOND;
    }
}

void wk_channel_resolved(struct wk_channel *channel)
{
    struct dl_err err;
    enum dl_rc rc = dl_resolve_take(channel->resolve, &channel->addresses, &err);
    if (rc == DL_AGAIN) {
        return;
    }
    dl_resolve_free(dl_take(channel->resolve));
    if (rc != DL_OK) {
        wk_channel_fail(channel, &err);
        return;
    }
    channel->next_address = channel->addresses;
    dl_err_set(&err, DL_ENET, "no address to connect to");
    wk_channel_try_next_address(channel, &err);
}

static void begin_resolve(struct wk_channel *channel)
{
    const char *host, *port;
    struct dl_err err;
    next_hop(channel, &host, &port);
    if (dl_resolve_start(host, port, &channel->resolve, &channel->resolve_fd, &err) != DL_OK) {
        wk_channel_fail(channel, &err);
        return;
    }
    channel->state = WK_CHANNEL_RESOLVING;
    wk_channel_resolved(channel);
}

void wk_channel_connect_directly(struct wk_channel *channel)
{
    channel->detour.is_taken = false;
    channel->endpoint = channel->hub->endpoints[channel->shard];
    begin_resolve(channel);
}

void wk_channel_begin_connect(struct wk_channel *channel)
{
    /* A learner has a session only with the syncer itself. */
    if (channel->hub->relay.host[0] == 0 || channel->now_ns < channel->detour.avoid_ns ||
        channel->session.state != DL_NET_SESSION_NONE) {
        wk_channel_connect_directly(channel);
        return;
    }
    channel->detour.is_taken = true;
    channel->endpoint = channel->hub->relay;
    snprintf(channel->endpoint.path, sizeof channel->endpoint.path, "/shards/%u", channel->shard);
    channel->connect_by_ns = channel->now_ns + WK_CONNECT_SECONDS * DL_NS_PER_SECOND; /* For all steps together. */
    begin_resolve(channel);
}

/* Even over loopback, the link behind a relay may be slow, and joiners on other machines must reach this learner. */
static void on_relay_answer(struct wk_channel *channel, size_t size)
{
    int fd = channel->stream.fd;
    DL_AUTO_FD int source = wk_detour_source(fd, (const char *)channel->in, size);
    channel->connect_by_ns = INT64_MAX;
    dl_socket_wish(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, RELAY_UNSENT_BYTES);
    if (channel->hub->connected != NULL) {
        channel->hub->connected(channel->hub, source >= 0 ? source : fd);
    }
}

void wk_channel_read_upgrade(struct wk_channel *channel)
{
    struct dl_err err, closed_err;
    size_t got = 0, used = 0;
    size_t space = WK_IN_BYTES - channel->in_have;
    enum dl_rc rc = dl_stream_read(&channel->stream, NULL, 0, channel->in + channel->in_have, space, &got, &closed_err);
    if (rc == DL_AGAIN) {
        return;
    }
    channel->in_have += got;
    bool closed = rc != DL_OK || channel->in_have == WK_IN_BYTES;
    if (rc != DL_OK && channel->in_have == 0) {
        err = closed_err; /* With TLS 1.3 this is where a client learns that its certificate was not accepted. */
    } else {
        rc = dl_ws_response((const char *)channel->in, channel->in_have, closed, channel->key, &used, &err);
    }
    if (rc == DL_AGAIN) {
        return;
    }
    if (rc != DL_OK) {
        const struct dl_endpoint *endpoint = &channel->endpoint;
        dl_err_wrap(&err, "join at %s:%s", endpoint->host, endpoint->port);
        wk_channel_fail(channel, &err);
        return;
    }
    channel->features = dl_ws_offers_options((const char *)channel->in, used) ? DL_FEATURE_OPTIONS : 0;
    if (channel->detour.is_taken) {
        on_relay_answer(channel, used);
    }
    size_t rest = channel->in_have - used;
    channel->in_have = 0;
    wk_channel_upgraded(channel, channel->in + used, rest);
}
