/* Carries out one request on a syncer's folder of artifacts, within the limits of common/artifacts.h.
 *
 * A file is uploaded in chunks, and replaces its predecessor only when it is whole and durable. Every request may be
 * repeated. Blocks; one thread at a time. */
#ifndef SY_ARTIFACTS_STORE_H
#define SY_ARTIFACTS_STORE_H

#include "common/buf.h"
#include "syncer/artifacts/files.h"

#define SY_ARTIFACT_CHUNK_MAX (4u << 20)

enum sy_artifact_verb {
    SY_ARTIFACT_LIST,   /* Returns "VERSION SIZE NAME" for each file in the area `name`. */
    SY_ARTIFACT_READ,   /* Returns a chunk from `offset`. */
    SY_ARTIFACT_WRITE,  /* Takes a chunk at `offset`. After the last one, it returns the file's version. */
    SY_ARTIFACT_REMOVE, /* Does nothing if the file has another version. */
};

struct sy_artifact_request {
    enum sy_artifact_verb verb;
    char name[SY_ARTIFACT_NAME_MAX];
    uint64_t version;      /* The one that the client knows; 0: none. */
    uint64_t upload;       /* Chosen at random by the client for each file that it writes. */
    uint64_t offset, size; /* `size` is that of the whole file. */
    uint64_t reserve;      /* Free bytes that the volume must keep for the weights. */
    char *body;
    size_t body_size;
};

/* DL_EINVAL: a bad path or range. DL_EFULL: a limit is exceeded. DL_EGONE: the version or the upload is gone. */
DL_MUST_CHECK enum dl_rc sy_artifacts_execute(const char *folder, const struct sy_artifact_request *request,
                                              struct dl_buf *response, struct dl_err *err);
/* The bytes that the folder's volume has free beyond `reserve`. */
uint64_t sy_artifacts_room(const char *folder, uint64_t reserve);
/* Removes abandoned uploads. */
void sy_artifacts_sweep(const char *folder);

#endif
