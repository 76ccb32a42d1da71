/* sy_audit: combines what learners report about their training, and decides what deserves a warning. It checks
 * outcomes, so it needs no knowledge of the libraries that a script uses.
 *
 * Learners report by entries of the event tape (docs/tape.md), which may arrive twice. Their text is untrusted: only
 * letters, digits and a few signs are kept. Nothing here influences training.
 *
 * Pure, and of fixed size. Zeroed memory is an empty audit. */
#ifndef DL_SYNCER_CORE_AUDIT_H
#define DL_SYNCER_CORE_AUDIT_H

#include "common/spec/spec.h"
#include "common/status/audit.h"
#include "common/text/json.h"
#include "common/wire/wire.h"

#define SY_AUDIT_KIND "audit_"  /* How the kinds of its tape entries begin. */
#define SY_AUDIT_FILES_MAX 1024 /* The most recently written files are remembered. */
#define SY_AUDIT_NAME_MAX 64
#define SY_AUDIT_FIELDS_MAX 16 /* The most recently reported fields of the dataset are remembered. */

struct sy_audit_learner {
    uint32_t id;
    bool has_joined;
    uint64_t nonce;             /* Its newest process. */
    uint64_t steps, zero_steps; /* That process's steps with a known rate, and those at rate zero. */
    uint64_t trained;           /* The positions of the job's data that it has trained on. */
    uint32_t moments;           /* enum dl_origin, as that process was counted. */
    double rate;
    uint64_t rate_tokens; /* The job's tokens when `rate` was reported. */
    bool is_adrift;       /* It has found that its rate does not follow the job. */
    uint64_t scores;      /* That its ReduceLROnPlateau has seen, */
    double factor;        /* and the share of the first rate that is left. Neither is saved. */
};

struct sy_audit_file {
    uint64_t key;
    uint32_t learner;
    bool by_main, is_shared;
};

struct sy_audit_field {   /* A field that augmentation leaves alone, as the first learner to report it has read it. */
    uint64_t key, digest; /* Key 0: none. The digest leaves out floats, which may differ by rounding. */
    double float_sum;
};

struct sy_audit {
    uint64_t items; /* In a pass, as a learner has reported it; 0: none has. */
    double peak_rate;
    bool rates_differ;                    /* Two learners had different factors after as many scores. */
    uint64_t past_steps, past_zero_steps; /* Those of processes that were replaced. */
    uint64_t restarts, shared_files;
    uint64_t moments_copied, moments_stored, moments_fresh;
    char lost[SY_AUDIT_NAME_MAX]; /* The names of state that was not carried over. */
    char shared_name[SY_AUDIT_NAME_MAX];
    uint32_t lost_learner, first_writer, second_writer;
    struct sy_audit_learner learners[DL_SPEC_LEARNERS_MAX];
    struct sy_audit_file files[SY_AUDIT_FILES_MAX];
    uint64_t files_added;
    uint64_t trained, counted; /* Positions that all processes have reported, and that the ledger has counted. */
    uint64_t ledger_counted;   /* At the last report. A rollback lowers it, but not the other two. */
    struct sy_audit_field fields[SY_AUDIT_FIELDS_MAX];
    uint64_t fields_added;
    char differing_field[SY_AUDIT_NAME_MAX]; /* Empty: none differs. */
    uint32_t differing_learner;
};

struct sy_audit_job {
    uint64_t tokens, token_budget; /* Budget 0: none. */
    bool has_succeeded;
    bool is_stream; /* Its items are estimated from blocks. */
    bool is_stage_ambiguous;
    uint64_t counted;       /* By the ledger. */
    bool has_outdated_data; /* The learner that reports: its data is that of an earlier revision. */
};

void sy_audit_on_join(struct sy_audit *audit, uint32_t learner, uint64_t nonce);
/* The learner's newest process says where its optimizer moments came from. Returns whether that is news. */
bool sy_audit_on_moments(struct sy_audit *audit, uint32_t learner, enum dl_origin moments);
void sy_audit_on_entry(struct sy_audit *audit, const struct sy_audit_job *job, uint32_t learner,
                       const struct dl_tape_entry *entry);
void sy_audit_judge(const struct sy_audit *audit, const struct sy_audit_job *job, const struct dl_coverage *coverage,
                    struct dl_audit *out);

double sy_audit_rate(const struct sy_audit *audit, const struct sy_audit_job *job); /* The latest; NaN: unknown. */

/* Saves and restores all but the recent files, which learners report again. The caller frees the text. */
char *sy_audit_save(const struct sy_audit *audit);
void sy_audit_restore(struct sy_audit *audit, const cJSON *saved);

#endif
