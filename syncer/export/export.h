/* sy_export: reads a job's weights, and the list of its checkpoints, from the state folders of its shards.
 *
 * It only reads, so the syncers may run and merge meanwhile. The files of a checkpoint stay until it is deleted.
 * One of the newest versions may be replaced while it is read; then the newest ones are looked up again. The
 * checksums of every file are verified. A part of a checkpoint that a folder lacks is downloaded from the bucket.
 * Does I/O; one thread. */
#ifndef SY_EXPORT_EXPORT_H
#define SY_EXPORT_EXPORT_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/export_folder.h"
#include "common/spec/spec.h"
#include "common/tensor/layout.h"

#define SY_EXPORT_CHECKPOINTS_MAX 1024
#define SY_EXPORT_TEXT_MAX 64

struct sy_export_file { /* A fragment's file that an export is about to read. */
    uint32_t shard;
    const char *name;
    uint64_t bytes;       /* How much of it is read; the optimizer state follows. */
    uint64_t total_bytes; /* The sum over all fragments. */
};

struct sy_export_options {
    const char *dirs[DL_SPEC_SHARDS_MAX]; /* State folders in the order of the shards. */
    uint32_t dir_count;
    /* When the folders of other shards are elsewhere: whose the first folder is, and how many shards the job has. */
    uint32_t first_shard, shards; /* 0, 0: all are here. */
    /* Its id ("3.1"), its name, its versions ("v7.7.6"), or "good". NULL:
     * the newest versions. */
    const char *checkpoint;
    const char *out;              /* Folder that gets the weights and config.json; created when it is missing. */
    enum dl_export_policy policy; /* What happens if `out` holds another run's export. */
    bool has_succeeded;           /* The job has, so its newest weights are finished. */
    uint64_t file_bytes_max;      /* A larger model is written as several files; 0: DL_SAFETENSORS_FILE_BYTES_MAX. */
    const char *artifacts;        /* The folder that has the folder of artifacts; NULL: the first state folder. */
    /* Optional: puts each file into its state folder just before it is read. */
    enum dl_rc (*provide)(void *context, const struct sy_export_file *file, struct dl_err *err);
    void *context;
};

struct sy_export_checkpoint { /* A checkpoint over all shards. */
    uint64_t id;
    char id_text[SY_EXPORT_TEXT_MAX];
    char name[SY_EXPORT_TEXT_MAX];
    int64_t wall_ns;
    uint64_t rounds, tokens;    /* `rounds` is the sum over the shards. */
    uint64_t volumes;           /* One bit for each of the listed shards whose volume has its part. */
    bool is_complete;           /* It also says where the learners were. */
    bool is_automatic;          /* The syncer made the checkpoint by itself. */
    bool is_in_bucket, is_good; /* As the first shard knows (syncer/store/good.h). */
    double loss;                /* The validation loss; NaN: unknown. */
    char *clock;                /* The version of each fragment, "v7.7.6"; "?" where a shard lacks its part. */
};

/* Lists the newest checkpoints first. Free the result with sy_export_free. DL_ENOTFOUND: a folder holds no state. */
DL_MUST_CHECK enum dl_rc sy_export_list(const struct sy_export_options *options, struct sy_export_checkpoint **out,
                                        uint32_t *count, struct dl_err *err);
void sy_export_free(struct sy_export_checkpoint *checkpoints, uint32_t count);

/* Reads the job's name and its layout, which the caller frees. DL_ENOTFOUND: a folder holds no state. */
DL_MUST_CHECK enum dl_rc sy_export_job(const struct sy_export_options *options, char name[DL_SPEC_NAME_MAX],
                                       struct dl_layout **layout, struct dl_err *err);
/* Returns "partial" if neither all volumes nor the bucket have it, and otherwise "bucket", "saved" or "complete". */
const char *sy_export_state(const struct sy_export_checkpoint *checkpoint, uint32_t shards);
/* Chooses from such a list as `options->checkpoint` does. `*out` is a copy without the clock. DL_ENOTFOUND: there is
 * none, or, with `whole`, it is partial. */
DL_MUST_CHECK enum dl_rc sy_export_choose(const struct sy_export_checkpoint *all, uint32_t count, uint32_t shards,
                                          const char *wanted, bool whole, struct sy_export_checkpoint *out,
                                          struct dl_err *err);
/* The same for the list of these folders. */
DL_MUST_CHECK enum dl_rc sy_export_find(const struct sy_export_options *options, bool whole,
                                        struct sy_export_checkpoint *out, struct dl_err *err);

struct sy_exported {
    char folder[PATH_MAX]; /* `out`, or this run's subfolder of it. */
    char *clock;           /* The versions as text, "v7.7.6"; the caller's to free, also after an error. */
    uint32_t files;        /* 1: model.safetensors; more: several, and model.safetensors.index.json. */
    bool is_chosen;        /* The folder has the script's choice (best.h), and the rest describes its subfolder. */
    bool has_adapter;      /* PEFT opens the folder. */
    bool has_config;       /* config.json is there, too: the job's model's, or what its trainer had put there. */
};

/* Writes the weights to OUT as the library transformers opens them. Their metadata name job, checkpoint and versions.
 * DL_ENOTFOUND: no such checkpoint, or no state. DL_ECORRUPT: the text names the damaged file. DL_EEXISTS: OUT holds
 * another run's weights, or finished ones. */
DL_MUST_CHECK enum dl_rc sy_export_weights(const struct sy_export_options *options, struct sy_exported *out,
                                           struct dl_err *err);
/* Prints where the weights are. */
void sy_exported_print(const struct sy_exported *exported, const char *folder);

#endif
