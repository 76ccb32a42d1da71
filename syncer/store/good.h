/* sy_good: the one rule that says which checkpoints are good. The status, the commands and the retention on volumes and
 * in the bucket all use its verdicts. Pure; any thread.
 *
 * A checkpoint is good if the job has shown, soon after making it, that its weights were sound. Either the training
 * loss stayed normal, or an evaluation of nearly the same weights was within 5 % of the best checkpoint's. No
 * checkpoint becomes good while the model is in doubt: while the training loss is far above its best, or from a worse
 * evaluation until the next one that passes. If the training loss does not explain a worse evaluation, nobody knows
 * when the damage began, so all checkpoints since the last evaluation that passed stop being good.
 *
 * A verdict is stored with its checkpoint. The evidence also describes the latest verdicts as ranges of the job's
 * tokens, and is saved with the totals. So a replacement syncer can judge checkpoints that it finds in the bucket. */
#ifndef SY_STORE_GOOD_H
#define SY_STORE_GOOD_H

#include "common/wire/wire.h"
#include "syncer/core/loss/divergence.h"
#include "syncer/store/retention.h"

#define SY_STORE_NAME_MAX 64
#define SY_KNOWN_MAX 1280 /* The largest bucket.keep, and a volume's checkpoints. */
#define SY_EVIDENCE_WORDS 10

struct sy_evidence {                 /* All zero at first. Every field has 64 bits, and new ones go last. */
    uint64_t is_kept;                /* 0: the state is that of an earlier version (sy_good_upgrade). */
    uint64_t sound_from, sound_to;   /* The latest range that trained well, without its first token. */
    uint64_t failed_from, failed_to; /* The latest range that an evaluation or the guard has rejected, likewise. */
    uint64_t doubted;                /* The job's tokens when the model was last in doubt. */
    uint64_t passed;                 /* The tokens of the newest checkpoint before an evaluation that passed. */
    uint64_t is_worse;               /* The last evaluation did not pass, although the training loss was normal. */
    uint64_t best_revision;          /* The data's revision on which `best_loss` was measured; 0: there is none. */
    double best_loss;                /* The lowest loss of a checkpoint. */
};
_Static_assert(sizeof(struct sy_evidence) == SY_EVIDENCE_WORDS * sizeof(uint64_t), "it is saved word by word");
extern const char *const sy_evidence_names[SY_EVIDENCE_WORDS];

struct sy_known_checkpoint {
    uint64_t id;
    char name[SY_STORE_NAME_MAX];
    int64_t wall_ns;
    uint64_t rounds, tokens;
    uint64_t bucket_bytes; /* This shard's part; 0: unknown. */
    double loss;           /* The validation loss; NaN: no evaluation was near it. */
    bool is_sound;         /* The verdict. A checkpoint that a rollback has undone keeps it, but is not good. */
    bool is_local, is_in_bucket;
    bool is_complete; /* It is local, and says where the learners were. */
    struct {          /* Which evaluations are near it. This is not saved. */
        int64_t until_ns;
        uint64_t round;
        double training_loss;
    } near;
};

struct sy_known { /* The checkpoints that a shard has on its volume or in the bucket. Too large for a stack. */
    struct sy_evidence evidence;
    struct sy_retention retention;
    uint32_t count;
    struct sy_known_checkpoint items[SY_KNOWN_MAX]; /* In ascending order of their ids. */
};

struct sy_training { /* The job at one moment. */
    int64_t now_ns;
    uint64_t tokens, good_tokens; /* As in sy_core_view. */
    uint32_t revision;
    bool is_spoiled, is_warned; /* The latter: the model gets worse, or another shard is away. */
    double loss;                /* The learners' latest. */
    struct sy_divergence divergence;
};

struct sy_known_checkpoint *sy_known_find(const struct sy_known *known, uint64_t id); /* NULL: it is unknown. */
/* Finds a checkpoint, or adds one that is nowhere yet. NULL: the list is full. */
struct sy_known_checkpoint *sy_known_add(struct sy_known *known, uint64_t id);
void sy_known_drop(struct sy_known *known, uint64_t id);

/* Lets a checkpoint of the present weights take the first evaluation of `round` or later within `gap_ns`. */
void sy_good_await(struct sy_known_checkpoint *one, const struct sy_training *training, uint64_t round, int64_t gap_ns);
/* These two update the evidence, and the checkpoints' verdicts and losses. Call the first one often. */
void sy_good_on_training(struct sy_known *known, const struct sy_training *training);
void sy_good_on_evaluation(struct sy_known *known, const struct sy_training *training,
                           const struct dl_wire_evaluation *evaluation);
/* Applies the evidence to verdicts that may be older than it. */
void sy_good_apply(struct sy_known *known);
/* Derives verdicts and evidence from what earlier versions have stored: losses, and the tokens that trained well. */
void sy_good_upgrade(struct sy_known *known, uint64_t good_tokens, uint32_t revision);

/* The evidence after a user has gone back to a checkpoint, and so has found it good. */
struct sy_evidence sy_evidence_after_rollback(uint64_t tokens, double loss, uint32_t revision);
/* The evidence after a restore, which says nothing about the checkpoint that it had to take. */
struct sy_evidence sy_evidence_after_restore(struct sy_evidence evidence, uint64_t tokens);

enum sy_place { SY_ANYWHERE, SY_AMONG_AUTOMATIC_LOCAL, SY_IN_BUCKET };
bool sy_good_is(const struct sy_known *known, const struct sy_known_checkpoint *one);
uint64_t sy_good_newest(const struct sy_known *known, enum sy_place place); /* 0: none is good. */

#endif
