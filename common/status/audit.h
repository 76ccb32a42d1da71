/* dl_audit: what a run has actually done, as shard 0 reports it in the status. syncer/core/report/audit.h decides what
 * is worth a warning, and docs/dashboard.md explains each one.
 *
 * Pure; any thread. */
#ifndef DL_COMMON_STATUS_AUDIT_H
#define DL_COMMON_STATUS_AUDIT_H

#include <stdbool.h>
#include <stdint.h>

#define DL_AUDIT_TEXT_MAX 256
#define DL_AUDIT_SUMMARY_MAX 384

enum dl_audit_topic {
    DL_AUDIT_DATA,
    DL_AUDIT_RATE,
    DL_AUDIT_ZERO_RATE,
    DL_AUDIT_STATE,
    DL_AUDIT_FILES,
    DL_AUDIT_MODEL,
    DL_AUDIT_STAGE,
    DL_AUDIT_TOPICS
};

struct dl_coverage {        /* Counts only the items whose training was merged. */
    uint64_t items;         /* In one pass; 0: unknown, and so is the rest. */
    double passes;          /* Trained items over `items`. */
    uint64_t pass;          /* The first pass that is incomplete, from 1. */
    uint64_t missed;        /* Its items that were passed over for those of later passes. */
    uint64_t repeated;      /* The items trained on in later passes. */
    uint64_t never_trained; /* At most so many were passed over in every pass. */
};

struct dl_audit {
    bool known;
    struct dl_coverage coverage;
    double final_rate; /* The latest learning rate over its peak; NaN: no learner reports it. */
    uint64_t zero_rate_steps, restarts, shared_files;
    uint64_t moments_copied, moments_stored, moments_fresh; /* Joins, by the origin of their optimizer moments. */
    char summary[DL_AUDIT_SUMMARY_MAX];
    char warnings[DL_AUDIT_TOPICS][DL_AUDIT_TEXT_MAX]; /* Each with its fix; empty: none. */
};

/* Replaces control characters, since a status may come from anywhere. */
void dl_audit_make_plain(struct dl_audit *audit);

#endif
