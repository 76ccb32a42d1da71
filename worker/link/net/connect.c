/* Opens a connection to a syncer shard, and upgrades it to a WebSocket. */
#include <netinet/tcp.h>
#include <string.h>
#include <sys/stat.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/socket.h"
#include "worker/link/net/channel_internal.h"

#define RELAY_UNSENT_BYTES (128 * 1024)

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
    if (!channel->detour.is_taken && channel->dial.next_address == NULL) {
        channel->connect_by_ns = INT64_MAX; /* From here the link's own bound holds. */
    }
    wk_outbox_put(&channel->out, strlen((const char *)request));
    (void)wk_channel_flush(channel);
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

static void on_dialed(struct wk_channel *channel)
{
    int fd = channel->stream.fd;
    struct stat status;
    uint64_t inode = fstat(fd, &status) == 0 ? status.st_ino : 0;
    pthread_mutex_lock(&channel->hub->lock);
    channel->hub->socket_inodes[channel->shard] = inode;
    pthread_mutex_unlock(&channel->hub->lock);
    if (channel->hub->connected != NULL && !channel->detour.is_taken) {
        channel->hub->connected(channel->hub, fd);
    }
    begin_upgrade(channel);
}

void wk_channel_dial(struct wk_channel *channel, const struct dl_err *silence)
{
    struct dl_err err = silence != NULL ? *silence : (struct dl_err){0};
    uint32_t attempts = channel->dial.attempts;
    if (channel->state == WK_CHANNEL_UPGRADING) { /* The next address gets a request of its own. */
        channel->state = WK_CHANNEL_DIALING;
        channel->deaf = false;
        channel->in_have = 0;
        wk_outbox_clear(&channel->out);
    }
    enum dl_rc rc = silence != NULL ? dl_dial_next_address(&channel->dial, &err) : DL_OK;
    rc = rc == DL_OK ? dl_dial_step(&channel->dial, &err) : rc;
    if (attempts != channel->dial.attempts && !channel->detour.is_taken) {
        channel->connect_by_ns = channel->now_ns + WK_CONNECT_SECONDS * DL_NS_PER_SECOND;
    }
    if (rc == DL_OK) {
        on_dialed(channel);
    } else if (rc != DL_AGAIN) {
        wk_channel_fail(channel, &err);
    }
}

static void begin_dial(struct wk_channel *channel)
{
    const struct wk_hub *hub = channel->hub;
    const struct dl_endpoint *to = &channel->endpoint;
    channel->renewed_tls = to->tls ? read_certificates(hub) : NULL;
    SSL_CTX *tls = channel->renewed_tls != NULL ? channel->renewed_tls : hub->tls;
    channel->dial = (struct dl_dial){&channel->stream,
                                     to->host,
                                     to->port,
                                     .tls = to->tls ? tls : NULL,
                                     .server = channel->detour.is_taken ? &hub->relay_key : &hub->syncer,
                                     .proxy = channel->detour.is_taken ? NULL : &hub->proxies[channel->shard],
                                     .keeps_addresses = true};
    channel->state = WK_CHANNEL_DIALING;
    wk_channel_dial(channel, NULL);
}

void wk_channel_connect_directly(struct wk_channel *channel)
{
    channel->detour.is_taken = false;
    channel->endpoint = channel->hub->endpoints[channel->shard];
    begin_dial(channel);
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
    begin_dial(channel);
}

/* Even over loopback, the link behind a relay may be slow, and joiners on other machines must reach this learner. */
static void on_relay_answer(struct wk_channel *channel, size_t size)
{
    int fd = channel->stream.fd;
    DL_AUTO_FD int source = wk_detour_source(fd, (const char *)channel->in, size);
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
    dl_dial_release(&channel->dial);
    channel->connect_by_ns = INT64_MAX;
    if (channel->detour.is_taken) {
        on_relay_answer(channel, used);
    }
    size_t rest = channel->in_have - used;
    channel->in_have = 0;
    wk_channel_upgraded(channel, channel->in + used, rest);
}
