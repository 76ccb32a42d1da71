/* The state of admission (admission.h): one ballot each for the job's tensors, frozen weights and data. */
#ifndef DL_SYNCER_CORE_BALLOT_H
#define DL_SYNCER_CORE_BALLOT_H

#include "syncer/core/data/revisions.h"

enum sy_subject { SY_SUBJECT_TENSORS, SY_SUBJECT_FROZEN, SY_SUBJECT_DATA, SY_SUBJECTS };

struct sy_ballot {
    uint64_t value;  /* Hash of the job's value; 0: nobody has brought one. */
    bool is_trained; /* A supporter's push was merged. */
    bool is_settled;
    uint32_t supporters;
    bool supports[DL_SPEC_LEARNERS_MAX];
    /* The other value that each learner id brought last. Processes without an id share the last entry. */
    uint64_t dissent[DL_SPEC_LEARNERS_MAX + 1];
};

struct sy_admission {
    struct sy_ballot ballots[SY_SUBJECTS];
    char data[DL_WIRE_DATA_MAX];
    struct sy_revisions revisions;
    bool has_next;    /* A learner with the job's revision has come, and waits for it to begin. */
    bool is_built_in; /* A built-in learner has come, so the manifest determines the initial weights. */
    bool has_custom;  /* Another kind of learner has come. */
};

#endif
