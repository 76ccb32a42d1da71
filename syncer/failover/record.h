/* sy_failover_record: the state of a shard that a replacement syncer needs besides the weights (election.h).
 *
 * The syncer sends it to its learners as one line of text, signed with the job's secret. Learners cannot change it;
 * they can only hand in an older one. Pure, except that it allocates; any thread. */
#ifndef SY_FAILOVER_RECORD_H
#define SY_FAILOVER_RECORD_H

#include "common/buf.h"
#include "common/spec/spec.h"
#include "syncer/store/store.h"

struct sy_failover_record { /* It owns what its pointers name. */
    uint32_t shard;
    uint32_t term; /* These three order a shard's records. */
    uint64_t epoch, serial;
    uint64_t version;         /* The highest of any fragment. */
    uint64_t run;             /* As in common/lineage.h. */
    uint32_t connected;       /* Learners. */
    struct dl_sync_spec sync; /* Only the fields that dl_rule_adopt reads. */
    struct sy_store_totals totals;
    struct sy_store_member *members;
    uint32_t member_count;
    char data[DL_WIRE_DATA_MAX];     /* Shard 0: the identity of the current data. */
    struct sy_ledger_state ledger;   /* Shard 0: see sy_core_export_ledger. */
    char *origin;                    /* As from sy_store_export_origin. */
    char *generations, *invitations; /* The state folder's files of these names. */
};

void sy_failover_record_release(struct sy_failover_record *record);

/* Replaces the content of `out`. DL_EFULL: the text is longer than DL_WIRE_RECORD_MAX, or there is no memory. */
DL_MUST_CHECK enum dl_rc sy_failover_record_encode(const struct sy_failover_record *record, const char *secret,
                                                   struct dl_buf *out, struct dl_err *err);
/* DL_ECORRUPT: no syncer of this job has written the text, or one with another format. */
DL_MUST_CHECK enum dl_rc sy_failover_record_decode(const char *text, const char *secret, struct sy_failover_record *out,
                                                   struct dl_err *err);

bool sy_failover_record_is_newer(const struct sy_failover_record *record, const struct sy_failover_record *than);

#endif
