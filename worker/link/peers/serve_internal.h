/* The inside of the state server, shared by serve.c (connections and snapshots) and serve_windows.c (streaming). */
#ifndef DL_WORKER_LINK_PEERS_SERVE_INTERNAL_H
#define DL_WORKER_LINK_PEERS_SERVE_INTERNAL_H

#include <pthread.h>

#include "common/transport/stream.h"
#include "worker/link/peers/serve.h"
#include "worker/link/peers/serve_http.h"
#include "worker/link/peers/window.h"

enum client_state { CLIENT_FREE, CLIENT_SECURING, CLIENT_READING, CLIENT_WAITING, CLIENT_SENDING };

struct client {
    enum client_state state;
    struct dl_stream stream;
    int64_t begun_ns;
    int64_t since_ns;    /* When the last byte went either way. */
    bool is_known;       /* It has shown a ticket, */
    uint64_t joiner;     /* which is this learner's. */
    int64_t answered_ns; /* Since when it has had an answer to take, and how many bytes of it it has taken. */
    uint64_t taken;
    struct wk_http_request request;
    char in[WK_HTTP_HEAD_MAX];
    size_t in_have;
    char head[512]; /* The answer's head; for a refusal the whole answer. */
    size_t head_bytes, head_sent;
    const uint8_t *parts[2]; /* The body: data, then tape. */
    uint64_t part_bytes[2];
    bool close; /* Close after this answer. */
};

/* Who has a snapshot or window: the trainer's thread while it is LENT, else the serving thread. */
enum filling { FILL_NONE, FILL_LENT, FILL_DONE, FILL_FAILED };

struct wk_serve_windows {
    struct wk_window window;
    int filling;     /* Atomic: enum filling. */
    uint64_t step;   /* When the window was filled. */
    int64_t next_ns; /* The trainer is not asked again before this time. */
    uint8_t *manifest;
    size_t manifest_bytes;
};

struct wk_serve {
    char *listen, *address;
    char key[DL_TICKET_KEY_BYTES]; /* Checks what joiners show. */
    SSL_CTX *tls;
    char fingerprint[DL_FINGERPRINT_BYTES]; /* This server's key; "": no TLS. */
    void (*log)(void *context, int level, const char *line);
    void *log_context;
    void (*wanted)(void *context);
    void *wanted_context;
    int listen_fd, wake_fd;
    pthread_t thread;
    bool started, failed;
    char told[DL_WIRE_ADDRESS_MAX];
    bool stop;                             /* Atomic. */
    bool open;                             /* Atomic: `source` is there. */
    int filling;                           /* Atomic: enum filling. */
    int64_t pause_from_ns, pause_until_ns; /* Atomic. */
    struct wk_snapshot_source source;
    char uid[DL_WIRE_UID_MAX];
    struct wk_snapshot *snapshot;
    bool sealed;
    bool is_mute; /* The trainer could not copy its state, and ends. */
    uint64_t next_id;
    int64_t asked_ns, lent_ns, made_ns, used_ns;
    int64_t filled_ns; /* What the last snapshot took of the trainer's time. */
    struct wk_serve_windows windows;
    struct client clients[WK_SERVE_CLIENTS];
};

void wk_serve_say(const struct wk_serve *serve, int level, const char *fmt, ...) DL_PRINTF(3, 4);
void wk_serve_wake(const struct wk_serve *serve);
/* Asks the trainer to fill the snapshot or window that `filling` belongs to. */
void wk_serve_lend(struct wk_serve *serve, int *filling);
/* Answers with status 200. `body` is borrowed for as long as the client is CLIENT_SENDING. */
void wk_client_answer(struct client *client, const uint8_t *body, uint64_t bytes);
void wk_client_refuse(struct client *client, int status, const char *text);

/* Takes a request for a window, or for the manifest of a stream. */
void wk_serve_windows_request(struct wk_serve *serve, struct client *client);
/* Call after every event. Returns when to call again at the latest. */
int64_t wk_serve_windows_tick(struct wk_serve *serve, int64_t now_ns);
void wk_serve_windows_release(struct wk_serve *serve); /* After the thread has ended. */

#endif
