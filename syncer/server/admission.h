/* Whether a HELLO's tensors, frozen weights and data fit the job. */
#ifndef SY_SERVER_ADMISSION_H
#define SY_SERVER_ADMISSION_H

#include "syncer/core/members/admission_describers.h"
#include "syncer/server/process.h"

struct sy_admitted {
    struct sy_store_data data;                 /* Shard 0: identity of the data that the job is trained on. */
    char data_before[DL_WIRE_HISTORY_MAX];     /* What it was trained on before these. */
    char outdated_before[DL_WIRE_HISTORY_MAX]; /* The same as learners of the previous revision were told it. */
    char layout_from[DL_WIRE_UID_MAX];         /* The learner that brought the tensors; "": the job began with them. */
    uint64_t parameters_waiting;               /* The largest model that exceeded options->parameters_max. */
    struct sy_describers describers;           /* Shard 0, from whose state exports take the model's description. */
};

/* Reads the identity of the job's data from the store. */
DL_MUST_CHECK enum dl_rc sy_server_restore_data(struct sy_server *server, struct dl_err *err);

/* What the job was trained on before this member's data, in DL_WIRE_HISTORY_MAX bytes. */
const char *sy_server_data_before(const struct sy_server *server, uint32_t member);
/* Writes a warning if a connected learner has outdated data, and otherwise leaves `out` as it is. */
void sy_server_data_warning(const struct sy_server *server, char *out, size_t size);

/* Returns false when the process has other tensors, frozen weights or data than the job; `refuse` says what differs. */
bool sy_server_admits(struct sy_conn *conn, const struct dl_wire_hello *hello, struct dl_wire_refuse *refuse);

/* Compares the model description of a learner that has just joined with the job's, which it may replace. */
void sy_server_compare_description(struct sy_conn *conn, const struct dl_wire_hello *hello);
/* Call before taking a learner's push: those who disagreed with its description may have left since it joined. */
void sy_server_review_description(struct sy_conn *conn);
void sy_server_release_admission(struct sy_server *server);

#endif
