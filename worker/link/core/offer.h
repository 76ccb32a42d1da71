/* What learners tell each other when one takes its state from a peer (recover.h). */
#ifndef DL_WORKER_LINK_CORE_OFFER_H
#define DL_WORKER_LINK_CORE_OFFER_H

#include <stdint.h>

#define WK_CANDIDATES_MAX 8

struct wk_offer { /* What a peer holds of one fragment. */
    uint64_t version, round;
    uint64_t content_hash; /* Hash of the bytes that its UPDATE carries. */
};

#endif
