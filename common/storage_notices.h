/* The fixed words by which the operator recognizes what a syncer reports about its storage. */
#ifndef DL_COMMON_STORAGE_NOTICES_H
#define DL_COMMON_STORAGE_NOTICES_H

#include <stdbool.h>
#include <stdint.h>

/* Prefixes of the `warning` in /status. Programs read its code (status/warning_code.h). */
#define DL_WARNING_UPLOAD "checkpoint upload failed: "
#define DL_WARNING_RESTORED "restored from the bucket: "
#define DL_WARNING_FAILOVER "failed over: "
#define DL_WARNING_STORAGE "job storage: "

enum dl_keeping_phase {                  /* In order of progress. */
                        DL_KEEPING_NONE, /* No learner offers its state. */
                        DL_KEEPING_NO_ROOM,
                        DL_KEEPING_READY,
                        DL_KEEPING_STORING,
                        DL_KEEPING_FAILED,
                        DL_KEEPING_STORED,
};
struct dl_keeping { /* How far the learners' optimizer state is stored (syncer/artifacts/keeper.h). */
    bool known;     /* The syncer keeps artifacts, and so stays after the job's end until it is stopped. */
    enum dl_keeping_phase phase;
    uint32_t learner;
    uint64_t bytes, stored; /* This shard's share. */
};
/* Why a stop loses it. */
#define DL_NO_ROOM_FOR_STATE "the syncers' volumes have no room for it: raise syncer.storage.size"
#define DL_STATE_NOT_STORED "its upload failed or stalled: see `diloco logs --previous`"
#define DL_NO_KEEPER "no learner offers it to the syncers. Unless DILOCO_STATE_DIR keeps it, use the Python package"

/* How far the upload before a planned stop is, in the order in which one shard's state overrides another's. */
enum dl_final_upload {
    DL_FINAL_UPLOAD_NONE, /* The job has no bucket. */
    DL_FINAL_UPLOAD_DONE,
    DL_FINAL_UPLOAD_DUE, /* Nobody has asked for it. */
    DL_FINAL_UPLOAD_RUNNING,
    DL_FINAL_UPLOAD_FAILED,
};
#define DL_UPLOAD_MISSED "the last checkpoint was not uploaded"

/* The first line of the result file of a syncer that has no state to start from. The second line explains it. */
#define DL_RESULT_STATE_LOST "state-lost"
#define DL_RESULT_RESTORE_FAILED "restore-failed"

/* This file is beside the state marker while the operator may still replace a new job's syncers. Such a syncer does not
 * restore a checkpoint that it is not sized for, but leaves the result below. Fragments are 0 if they were tuned. */
#define DL_PROVISIONAL_FILE "provisional"
#define DL_RESULT_NEEDS_SIZING "needs-sizing"
#define DL_STORED_SHAPE_FORMAT "the bucket's checkpoint has %u shards, %u fragments and %llu parameters"

/* The answer to /status while a replacement syncer waits for learners. */
#define DL_NOTICE_ELECTING "waiting for a learner with weights"
/* Begins the answer to /status while a syncer reads its state. Its progress may follow. */
#define DL_NOTICE_RESTORING "restoring the state"

/* This file is in a state folder from the job's success until its budget is raised or it is rolled back. It has the
 * merged rounds, the token budget and the round budget. */
#define DL_SUCCEEDED_FILE "succeeded"

/* Part of the error of an export from a volume that has no version of any fragment. */
#define DL_EXPORT_NO_WEIGHTS "the syncer holds no weights yet"

/* Begins the message of an export that went to a subfolder. The subfolder follows. */
#define DL_EXPORT_BESIDE "earlier finished weights were kept, so the new ones are in "

#endif
