/* The inside of a `struct diloco`, shared by diloco_open.c (up to the join) and diloco.c (from there
 * on); for them alone. */
#ifndef DL_WORKER_LINK_DILOCO_INTERNAL_H
#define DL_WORKER_LINK_DILOCO_INTERNAL_H

#include "worker/link/background.h"
#include "worker/link/diloco.h"
#include "worker/link/net/thread.h"
#include "worker/link/peers/recovery.h"
#include "worker/link/running_total.h"
#include "worker/link/watchdog.h"

#define WK_TIMEOUT_MAX_S (30.0 * 86400)

enum wk_phase { WK_PHASE_OPEN, WK_PHASE_JOINED, WK_PHASE_OVER };

struct diloco {
    enum wk_phase phase;
    enum diloco_role role;
    int32_t learner;
    char job[DL_SPEC_NAME_MAX];
    char uid[DL_WIRE_UID_MAX];
    char trainer[DL_WIRE_TRAINER_MAX];
    char data_identity[DL_WIRE_DATA_MAX];
    uint64_t incarnation;
    uint32_t info_size; /* Size of the caller's struct diloco_info, which may be an older one. */
    double join_timeout_seconds;
    bool has_own_join_timeout; /* Otherwise the job's replaces it. */
    uint32_t batch;            /* Sequences in a step; 0: no data is leased. */
    bool is_paced;             /* diloco_pace_data was called before the join, */
    uint64_t pass;             /* with this. */
    struct wk_hub hub;
    struct wk_net *net;
    struct wk_recovery recovery;
    struct dl_handover handover; /* As last confirmed. */
    struct dl_tensor *tensors;
    float **data;
    struct dl_bytes_view description; /* The caller's, until the join. */
    uint32_t tensor_count, tensor_capacity;
    uint64_t waited_before_ns, updates_before; /* At the start of the current call. */
    bool said_goodbye;
    struct wk_running_total running_total;
    int (*fill)(void *context); /* Gives the tensors their first values; NULL: they have them, or were given some. */
    void *fill_context;
    struct diloco_memory memory; /* `read` is NULL: tensors are registered as memory. */
    struct diloco_shards shards; /* `begin` is NULL: the library keeps the base copy. */
    struct wk_background background;
    struct wk_watchdog watchdog;
    struct diloco_error failure; /* What ended this handle, for every later call; code 0: nothing failed. */
};

/* Fills `error` (NULL is fine) and returns `code`. */
int wk_set_error(struct diloco_error *error, int code, const char *fmt, ...) DL_PRINTF(3, 4);
int wk_from_err(struct diloco_error *error, const struct dl_err *err);
/* Lets the network thread work, until something changes or the time has come. Called and returns with the lock held. */
void wk_wait_until(struct wk_hub *hub, int64_t until_ns);
/* `into` may be NULL, or an older and shorter struct. Lock held. */
void wk_fill_info(struct diloco *d, struct diloco_info *into);
/* Reports what a peer has given, unless the trainer confirms its state by itself. Lock held. */
void wk_confirm_by_default(struct diloco *d);
/* DL_ENOMEM: the library's base copy cannot fit into memory. Logs a warning if it fits only as bfloat16. */
DL_MUST_CHECK enum dl_rc wk_check_capacity(const struct diloco *d, struct dl_err *err);

#endif
