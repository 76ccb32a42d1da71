/* dl_warning_code: what a syncer's warning begins with, so that programs need not read its text. /status has it in
 * `warningCode` and `storageWarningCode`.
 *
 * Pure; any thread. */
#ifndef DL_COMMON_STATUS_WARNING_CODE_H
#define DL_COMMON_STATUS_WARNING_CODE_H

enum dl_warning_code {
    DL_CODE_NONE,
    DL_CODE_OTHER,
    DL_CODE_UPLOAD,    /* A checkpoint does not reach the bucket. */
    DL_CODE_RESTORED,  /* The shard has resumed from the bucket. */
    DL_CODE_FAILOVER,  /* It continues from a learner's weights. */
    DL_CODE_STORAGE,   /* Results or the optimizer state are not stored. */
    DL_CODE_STOPPED,   /* No learner moves this shard's fragments. They may be frozen, so all shards must say it. */
    DL_CODE_DISSENT,   /* Merged pushes disagree. This and the next can last for a whole run, so others replace them. */
    DL_CODE_HELD_BACK, /* The guard limits a learner. */
};
extern const char *const dl_warning_code_names[]; /* Ends with NULL. */

/* The code for a status that has none: that of a 0.8.0 syncer, or one that an earlier release has stored. */
enum dl_warning_code dl_warning_code_infer(const char *warning);

#endif
