/* sy_revisions: tells which revision of the job's data a learner has, while a rollout mixes old and new ones.
 *
 * An edit restarts the syncers before it replaces the learners. So a higher training.data.revision only begins when a
 * learner with that data arrives, and until then the job goes on as before. Afterwards learners with earlier data are
 * outdated: they train on, from where their revision had come to, but neither define the data nor count in its ledger.
 *
 * A learner states the revision that it was started for. One that does not, such as a learner of 0.4.0, is recognized
 * by the identity of its data. Pure. */
#ifndef DL_SYNCER_CORE_REVISIONS_H
#define DL_SYNCER_CORE_REVISIONS_H

#include "common/wire/wire.h"

#define SY_REVISIONS_MAX 8

struct sy_revision {
    uint32_t number;
    uint64_t positions; /* How many of them were handed out. */
    char identity[DL_WIRE_DATA_MAX];
};

struct sy_revisions {
    uint32_t current; /* The one in the ledger. It is below the job's while that has not begun. */
    uint32_t count;
    /* Newest first. The entry after the last counts the positions of outdated learners that belong to none. */
    struct sy_revision earlier[SY_REVISIONS_MAX + 1];
};

enum sy_data_age {
    SY_DATA_CURRENT,
    SY_DATA_OUTDATED,
    SY_DATA_NEXT,    /* The job's revision, which has not begun. */
    SY_DATA_UNKNOWN, /* It states a revision that the job never had. */
};

uint32_t sy_revision_stated(const struct dl_wire_hello *hello); /* 0: none. */
/* `wanted` is the job's revision, and `kept` the identity of the current data, which may be empty. */
enum sy_data_age sy_revisions_age(const struct sy_revisions *revisions, uint32_t wanted, const char *kept,
                                  const struct dl_wire_hello *hello);
/* The index in `earlier` of the revision that an outdated learner has, or `count`. */
uint32_t sy_revisions_find(const struct sy_revisions *revisions, const struct dl_wire_hello *hello);

#endif
