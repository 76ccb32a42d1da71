/* The network threads: each polls its connections, serves them in turn, and sleeps until its next deadline. */
#include "worker/link/net/thread.h"

#include <assert.h>
#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/machine.h"
#include "common/os/thread.h"
#include "common/sizing.h"
#include "worker/link/core/connect.h"
#include "worker/link/net/channel.h"

#define BLOCKED_RETRY_NS (10 * DL_NS_PER_MS)
#define PAUSE_MS 5

struct lane { /* A thread, with every `lane_count`-th connection from `first` on. */
    struct wk_net *net;
    uint32_t first;
    uint32_t unsent; /* Its part of hub->unsent. */
    int wake_fd;     /* An epoll set with the hub's, edge-triggered, so that every lane sees each write to that. */
    bool is_started;
    pthread_t thread;
    struct pollfd polls[DL_SPEC_SHARDS_MAX + 1];
};

struct wk_net {
    struct wk_hub *hub;
    uint32_t lane_count;
    struct lane lanes[DL_SIZING_LEARNER_THREADS];
    struct wk_channel channels[]; /* hub->shards */
};

#define EACH_SHARD(lane, i)                                                                                            \
    for (uint32_t i = (lane)->first; (i) < (lane)->net->hub->shards; (i) += (lane)->net->lane_count)

void wk_net_wake(struct wk_hub *hub)
{
    uint64_t one = 1;
    ssize_t written = write(hub->wake_fd, &one, sizeof one);
    (void)written; /* The counter cannot fill up: that takes 2^64 writes. */
}

static void flush_notes(struct wk_hub *hub)
{
    for (;;) {
        int level = 0;
        char text[DL_ERR_TEXT_MAX];
        pthread_mutex_lock(&hub->lock);
        bool any = wk_link_next_note(hub->link, &level, text);
        pthread_mutex_unlock(&hub->lock);
        if (!any) {
            return;
        }
        if (hub->log != NULL) {
            hub->log(hub->log_context, level, text);
        }
    }
}

/* Milliseconds to wait, rounded up so that nothing is looked at before it is due. */
static int wait_ms(int64_t now_ns, int64_t deadline_ns)
{
    if (deadline_ns <= now_ns) {
        return 0;
    }
    if (deadline_ns == INT64_MAX) {
        return -1;
    }
    int64_t ms = (deadline_ns - now_ns + DL_NS_PER_MS - 1) / DL_NS_PER_MS;
    return ms > INT_MAX ? INT_MAX : (int)ms;
}

/* Does all that can be done on a connection now, and returns when the next thing is due. */
static int64_t serve_channel(struct wk_hub *hub, struct wk_channel *channel)
{
    int64_t now_ns = dl_now_ns();
    pthread_mutex_lock(&hub->lock);
    bool is_due = wk_link_shard_deadline(hub->link, channel->shard) <= now_ns;
    pthread_mutex_unlock(&hub->lock);
    if (is_due) {
        wk_channel_allow_recovery(channel, now_ns);
        pthread_mutex_lock(&hub->lock);
        wk_link_tick_shard(hub->link, now_ns, channel->shard);
        pthread_mutex_unlock(&hub->lock);
    }
    wk_channel_service(channel, now_ns);
    return wk_channel_deadline(channel);
}

/* Serves the lane's connections; returns when the next thing is due, INT64_MIN to end. */
static int64_t serve(struct lane *lane, int64_t now_ns)
{
    struct wk_net *net = lane->net;
    struct wk_hub *hub = net->hub;
    int64_t deadline_ns = INT64_MAX;
    uint32_t unsent = 0;
    bool has_news = false;
    EACH_SHARD(lane, i)
    {
        deadline_ns = DL_MIN(deadline_ns, serve_channel(hub, &net->channels[i]));
    }
    pthread_mutex_lock(&hub->lock);
    EACH_SHARD(lane, i)
    {
        struct wk_channel *channel = &net->channels[i];
        /* A heartbeat behind a full socket stays overdue, and must not make this thread spin until
         * the socket drains. */
        int64_t link_ns = wk_link_shard_deadline(hub->link, i);
        bool has_unsent = wk_channel_has_unsent(channel);
        deadline_ns = DL_MIN(deadline_ns, has_unsent && link_ns <= now_ns ? now_ns + BLOCKED_RETRY_NS : link_ns);
        unsent += has_unsent;
        has_news = has_news || channel->has_news;
        channel->has_news = false;
    }
    if (lane->unsent != unsent) {
        hub->unsent += unsent - lane->unsent;
        lane->unsent = unsent;
        pthread_cond_broadcast(&hub->changed);
    }
    bool stop = hub->stop;
    pthread_mutex_unlock(&hub->lock);
    if (has_news && net->lane_count > 1) {
        wk_net_wake(hub);
    }
    if (lane->first == 0) { /* One thread keeps the lines in order. */
        flush_notes(hub);
    }
    return stop ? INT64_MIN : DL_MAX(deadline_ns, INT64_MIN + 1);
}

static void wait_for_input(struct lane *lane, int64_t deadline_ns)
{
    struct wk_net *net = lane->net;
    struct pollfd *polls = lane->polls;
    uint32_t count = 0;
    polls[count++] = (struct pollfd){.fd = lane->wake_fd, .events = POLLIN};
    EACH_SHARD(lane, i)
    {
        polls[count] = (struct pollfd){.fd = -1};
        (void)wk_channel_poll(&net->channels[i], &polls[count++]);
    }
    int ready = poll(polls, count, wait_ms(dl_now_ns(), deadline_ns));
    assert(ready >= 0 || errno == EINTR || errno == ENOMEM);
    if (ready > 0 && polls[0].revents != 0) {
        struct epoll_event edge;
        (void)epoll_wait(lane->wake_fd, &edge, 1, 0);
    }
    count = 1;
    EACH_SHARD(lane, i)
    {
        short events = polls[count++].revents;
        wk_channel_ready(&net->channels[i], dl_now_ns(), (short)(ready > 0 ? events : 0));
    }
}

static void *net_main(void *argument)
{
    struct lane *lane = argument;
    struct wk_hub *hub = lane->net->hub;
    (void)pthread_setname_np(pthread_self(), "diloco-net");
    for (;;) {
        int64_t now_ns = dl_now_ns();
        int64_t deadline_ns = serve(lane, now_ns);
        if (deadline_ns == INT64_MIN) {
            return NULL;
        }
        pthread_mutex_lock(&hub->lock);
        bool pauses = wk_link_pauses_input(hub->link, now_ns);
        pthread_mutex_unlock(&hub->lock);
        if (pauses) {
            poll(NULL, 0, PAUSE_MS);
        } else {
            wait_for_input(lane, deadline_ns);
        }
    }
}

static enum dl_rc start_lane(struct lane *lane, struct dl_err *err)
{
    struct epoll_event edge = {.events = EPOLLIN | EPOLLET};
    lane->wake_fd = epoll_create1(EPOLL_CLOEXEC);
    if (lane->wake_fd < 0) {
        return dl_err_errno(err, DL_ENOMEM, errno, "join: make a descriptor for a network thread");
    }
    int status = epoll_ctl(lane->wake_fd, EPOLL_CTL_ADD, lane->net->hub->wake_fd, &edge) != 0
                     ? errno
                     : dl_thread_start(&lane->thread, NULL, net_main, lane);
    lane->is_started = status == 0;
    if (status != 0) {
        close(lane->wake_fd);
        return dl_err_errno(err, DL_ENOMEM, status, "join: start the network thread");
    }
    return DL_OK;
}

enum dl_rc wk_net_start(struct wk_hub *hub, struct wk_net **out, struct dl_err *err)
{
    struct wk_net *net = dl_alloc_aligned(sizeof *net + hub->shards * sizeof net->channels[0]);
    if (net == NULL) {
        return dl_err_set(err, DL_ENOMEM, "join: no memory for %u connections", hub->shards);
    }
    net->hub = hub;
    net->lane_count = dl_sizing_learner_threads(wk_link_parameters(hub->link), hub->shards, dl_machine_processors());
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; i < hub->shards && rc == DL_OK; i++) {
        rc = wk_channel_init(&net->channels[i], hub, i, err);
    }
    for (uint32_t i = 0; i < net->lane_count && rc == DL_OK; i++) {
        net->lanes[i] = (struct lane){.net = net, .first = i};
        rc = start_lane(&net->lanes[i], err);
    }
    if (rc != DL_OK) {
        wk_net_stop(net);
        hub->stop = false;
        return rc;
    }
    *out = net;
    return DL_OK;
}

void wk_net_stop(struct wk_net *net)
{
    if (net == NULL) {
        return;
    }
    pthread_mutex_lock(&net->hub->lock);
    net->hub->stop = true;
    pthread_mutex_unlock(&net->hub->lock);
    wk_net_wake(net->hub);
    for (uint32_t i = 0; i < net->lane_count && net->lanes[i].is_started; i++) {
        pthread_join(net->lanes[i].thread, NULL);
        close(net->lanes[i].wake_fd);
    }
    flush_notes(net->hub);
    for (uint32_t i = 0; i < net->hub->shards; i++) {
        wk_channel_release(&net->channels[i]);
    }
    free(net);
}
