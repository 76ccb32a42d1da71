/* sy_lead: a lease that passes the results folder from one main learner's pod to the next.
 *
 * The pod of a main learner asks for it every few seconds, and releases it once its last writes are stored. Only then
 * does the next pod get it, download what has changed, and tell its script that it is the main one. Pure. */
#ifndef SY_ARTIFACTS_LEAD_H
#define SY_ARTIFACTS_LEAD_H

#include <stdbool.h>
#include <stdint.h>

#define SY_LEAD_SILENT_NS INT64_C(15000000000) /* A holder that is silent for so long was lost without notice. */
#define SY_LEAD_IDLE_NS INT64_C(120000000000)  /* One that stores nothing keeps another waiting for so long. */

struct sy_lead {     /* Zeroed if nobody can hold it. */
    uint64_t holder; /* 0: none. */
    int64_t heard_ns;
    int64_t awaited_ns; /* Since when another pod has waited without progress by the holder; 0: none waits. */
    int64_t denied_ns;
};

/* For a syncer that restarts or replaces another: a pod may still hold the lease of its predecessor. */
struct sy_lead sy_lead_inherited(int64_t now_ns);
/* Returns whether the pod has the lease now. `is_renewal`: it had it before. */
bool sy_lead_on_ask(struct sy_lead *lead, uint64_t pod, bool is_renewal, int64_t now_ns);
void sy_lead_on_write(struct sy_lead *lead, uint64_t pod, int64_t now_ns);
void sy_lead_on_release(struct sy_lead *lead, uint64_t pod);

#endif
