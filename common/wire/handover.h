/* dl_handover: what a learner confirms about its training state. It repeats this in every HELLO and HEARTBEAT, so a
 * syncer knows it again after a restart or a failover.
 *
 * The state has two parts. Optimizer moments soon recover from a fresh start. The rest is essential: the schedule, a
 * script's `state=`, and the state of optimizers that do not forget. Pure; any thread. */
#ifndef DL_COMMON_WIRE_HANDOVER_H
#define DL_COMMON_WIRE_HANDOVER_H

#include <stdint.h>

#define DL_HANDOVER_TEXT_MAX 160

/* These enums have wire values, and diloco.h has the same ones. */
enum dl_holding {
    DL_HOLDING_UNKNOWN = 0, /* A trainer without essential state. It counts as a holder. */
    DL_HOLDING_LOADING = 1, /* It is still joining, and misses nothing essential. */
    DL_HOLDING_SEEKING = 2, /* It is still joining, and misses essential state. */
    DL_HOLDING_LACKS = 3,   /* It trains without essential state that another learner had. */
    DL_HOLDING_HAS = 4,
};

enum dl_origin {
    DL_ORIGIN_NONE = 0, /* There was nothing to take over, or the learner has not said yet. */
    DL_ORIGIN_PEER = 1,
    DL_ORIGIN_STORED = 2,
    DL_ORIGIN_FRESH = 3,
    DL_ORIGIN_SKIPPED = 4, /* Fresh, because the moments are too large to wait for. */
};
extern const char *const dl_origin_names[]; /* Ends with NULL. */

struct dl_handover {
    uint8_t holding;            /* enum dl_holding */
    uint8_t moments, essential; /* enum dl_origin */
};

/* The syncer's answer to a learner that asks for peers again. */
enum dl_outlook {
    DL_OUTLOOK_NONE = 0,        /* This PEERS answers a HELLO. */
    DL_OUTLOOK_NOBODY = 1,      /* No learner has the state, and none is expected back. */
    DL_OUTLOOK_UNREACHABLE = 2, /* Those that have it do not serve it. */
    DL_OUTLOOK_WAIT = 3,        /* Those that have it are paused, silent, away or storing it. */
    DL_OUTLOOK_READY = 4,       /* The first of the named peers takes steps, so it should answer. */
};

/* Writes what a learner got, as a sentence without its subject. `peer`: whom it copied from; negative: unknown. */
void dl_handover_text(enum dl_origin moments, enum dl_origin essential, int32_t peer, char out[DL_HANDOVER_TEXT_MAX]);

#endif
