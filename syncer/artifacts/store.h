/* Carries out the pods' requests on a syncer's folder of artifacts, within the limits of common/artifacts.h.
 *
 * A file is uploaded in chunks, and replaces its predecessor only when it is whole and durable. Every request may be
 * repeated. docs/protocol.md describes them. Blocks; one thread at a time. */
#ifndef SY_ARTIFACTS_STORE_H
#define SY_ARTIFACTS_STORE_H

#include "syncer/artifacts/folder.h"

#define SY_ARTIFACT_CHUNK_MAX (4u << 20)
#define SY_ARTIFACT_INDEX_MAX (64u << 20)

enum sy_artifact_verb {
    SY_ARTIFACT_LIST,   /* Returns "VERSION SIZE NAME" for each file in the area `name`. */
    SY_ARTIFACT_READ,   /* Returns a chunk from `offset`. */
    SY_ARTIFACT_WRITE,  /* Takes a chunk at `offset`. After the last one, it returns the file's version. */
    SY_ARTIFACT_REMOVE, /* Does nothing if the file has another version. */
    SY_ARTIFACT_INDEX,  /* Returns "SESSION SERIAL IS_WHOLE", and the entries that changed after the serial `offset`. */
    SY_ARTIFACT_RECALL, /* Takes entries that a pod knows from an earlier session. */
    SY_ARTIFACT_REPORT, /* Takes entries of a pod's refusals. */
    SY_ARTIFACT_COMMIT, /* Takes entries for a batch's files and for deletions, and carries out all or none. */
};

struct sy_artifact_request {
    enum sy_artifact_verb verb;
    char name[SY_ARTIFACT_NAME_MAX];
    uint64_t version;                  /* The one that the client knows; 0: none. */
    uint64_t upload;                   /* Chosen at random by the client for each file that it writes. */
    uint64_t offset, size;             /* `size` is that of the whole file. */
    uint64_t session;                  /* The one in which the pod has read the index. */
    uint64_t keep;                     /* The upload begins with so many bytes of `version`, which is all of it. */
    uint64_t held_ns;                  /* `stored_ns` of the version that the pod removes, or stores again. */
    uint64_t age_ns;                   /* How long ago the script wrote it. */
    uint64_t freed_bytes, freed_files; /* What the pod will remove once this is stored. */
    uint64_t clears;                   /* 1: the files in the way of this name are among them. */
    uint64_t batch;                    /* The file waits for this batch's commit; 0: its last chunk commits it. */
    uint64_t added_bytes, added_files; /* What the batch adds before this file. */
    char hash[SY_HASH_TEXT_MAX], writer[SY_WRITER_MAX];
    /* From the syncer. */
    uint64_t reserve; /* Free bytes that the volume must keep for the weights. */
    uint64_t parameters, round;
    int64_t now_ns;
    char *body;
    size_t body_size;
};

/* Writes the value of the query's argument `key`, which ends with "=", or "" if there is none. */
typedef void sy_artifact_argument(void *context, const char *key, char *out, int size);
/* Reads what a pod sends. DL_ENOTFOUND: the verb is none of the store's. DL_EINVAL. */
DL_MUST_CHECK enum dl_rc sy_artifact_request_parse(const char *verb, sy_artifact_argument *get, void *context,
                                                   struct sy_artifact_request *out, struct dl_err *err);

/* Creates the folder, and brings its index up to date. Failures are left to the requests. */
void sy_artifacts_start(struct sy_folder *folder, const char *path, int64_t now_ns);
/* DL_EINVAL: a bad path or range. DL_EFULL: a limit is exceeded. DL_EGONE: the version, upload or session is gone. */
DL_MUST_CHECK enum dl_rc sy_artifacts_execute(struct sy_folder *folder, const struct sy_artifact_request *request,
                                              struct dl_buf *response, struct dl_err *err);
/* Describes the newest result that is lost or was refused, and counts the others; "": there is none. */
void sy_artifacts_problem(const struct sy_index *index, char *out, size_t size);
/* The bytes that the folder's volume has free beyond `reserve`. */
uint64_t sy_artifacts_room(const char *folder, uint64_t reserve);
/* Removes abandoned uploads. */
void sy_artifacts_sweep(const char *folder);

/* --- upload.c --- */

/* Carries out SY_ARTIFACT_WRITE. Unless the area is `training`, the folder must be locked. */
DL_MUST_CHECK enum dl_rc sy_artifacts_write(struct sy_folder *folder, enum sy_area area,
                                            const struct sy_artifact_request *request, struct dl_buf *response,
                                            struct dl_err *err);
/* Carries out SY_ARTIFACT_REMOVE for an indexed file. With a `reason`, the file is set aside. */
DL_MUST_CHECK enum dl_rc sy_artifacts_remove(struct sy_folder *folder, const struct sy_artifact_request *request,
                                             const char *reason, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_artifacts_commit(struct sy_folder *folder, const struct sy_artifact_request *request,
                                             struct dl_err *err);
/* Completes the commit that a crash has interrupted, if there is one. */
DL_MUST_CHECK enum dl_rc sy_artifacts_finish_commit(struct sy_folder *folder, struct dl_err *err);

#endif
