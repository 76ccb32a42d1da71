/* dl_lineage: which history a state folder belongs to. Reads tape.db of any schema; one thread per tape.
 *
 * A job's name does not identify its weights, because a manifest can be applied twice. But every opening of a state
 * folder, by a syncer, a rollback or a restore, adds its time in nanoseconds to the table `epochs`, and checkpoints
 * carry that table with them. The time is the opening's id, and the table is the state's lineage:
 *
 *   run A:  a1 - a2 - a3            a run is named after its first opening
 *                 \
 *   run B:         b1 - b2          B restored a checkpoint of a2, so its lineage is a1 a2 b1 b2 */
#ifndef DL_COMMON_LINEAGE_H
#define DL_COMMON_LINEAGE_H

#include "common/tape_db.h"

/* The id of the run: the first opening since the state was created or last restored. */
DL_MUST_CHECK enum dl_rc dl_lineage_run(const struct dl_tape_db *tape, uint64_t *out, struct dl_err *err);
/* The id of the latest opening. */
DL_MUST_CHECK enum dl_rc dl_lineage_latest(const struct dl_tape_db *tape, uint64_t *out, struct dl_err *err);
/* Whether `opening` belongs to this run or to one of its ancestors. */
DL_MUST_CHECK enum dl_rc dl_lineage_includes(const struct dl_tape_db *tape, uint64_t opening, bool *out,
                                             struct dl_err *err);
/* Whether a rollback or a restore has ever discarded training. */
DL_MUST_CHECK enum dl_rc dl_lineage_was_rolled_back(const struct dl_tape_db *tape, bool *out, struct dl_err *err);

#endif
