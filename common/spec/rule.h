/* dl_merge_rule: which merge rule a job uses, and the settings that follow from it (docs/algorithm.md).
 *
 * A running job has DL_RULE_DEFAULT, or DL_RULE_IDLE_EXPERTS if its manifest chooses the merge. The others occur only
 * in replay. The tape names each epoch's rule in an annotation. All other copies of the job say DL_RULE_ORTHOGONAL for
 * the default and nothing otherwise, because a change of their text would restart running pods. Pure; any thread. */
#ifndef DL_COMMON_SPEC_RULE_H
#define DL_COMMON_SPEC_RULE_H

#include "common/spec/spec.h"

#define DL_RULE_ANNOTATION "diloco.dev/merge-rule"
#define DL_RULE_MEMBER ",\"annotations\":{\"" DL_RULE_ANNOTATION "\":\"" /* In a job's JSON; the number follows. */
#define DL_RULE_DEFAULT DL_RULE_TRUSTING

/* Sets spec->sync.rule and the fields that the manifest leaves to it. `annotation` is the value of DL_RULE_ANNOTATION,
 * and `before` the job that is resumed; both may be NULL. DL_EINVAL: the rule is unknown or would change. */
DL_MUST_CHECK enum dl_rc dl_rule_resolve(struct dl_spec *spec, const char *annotation, const struct dl_spec *before,
                                         struct dl_err *err);

/* Gives a job that is restored from a backup the rule and the fragments of the `stored` one, as far as its manifest
 * leaves them open. DL_EINVAL: the manifest asks for another rule. */
DL_MUST_CHECK enum dl_rc dl_rule_adopt(struct dl_spec *spec, const struct dl_spec *stored, struct dl_err *err);

/* The rule that merged under the tape's JSON text of a job, which parses to `sync`. A text that names no rule and sets
 * all tuned fields stands for DL_RULE_PLAIN. */
enum dl_merge_rule dl_rule_of_tape(const char *json, const struct dl_sync_spec *sync);

/* Turns the tape's JSON text of a job into the text that learners have, in place. */
void dl_rule_untape(char *json);

/* Whether versions are made of quantized deltas (syncer/merge/stream.h). Pinning the updates to a float codec, or an
 * outer weight decay, keeps them exact. */
bool dl_sync_streams(const struct dl_sync_spec *sync);

/* Whether a site's relay may send one sum for the pushes of its learners (common/wire/relay.h). */
bool dl_sync_allows_sums(const struct dl_sync_spec *sync);

/* The interval that so many learners should have after the warm-up, where links and syncers carry it. */
uint32_t dl_sync_interval_for(const struct dl_sync_spec *sync, uint32_t learners);

/* The same in a run of so many steps per learner; 0: unknown. */
uint32_t dl_sync_interval_in_run(const struct dl_sync_spec *sync, uint32_t learners, uint64_t steps);

/* The outer learning rate of a manifest that omits it. */
double dl_outer_default_rate(const struct dl_sync_spec *sync);
/* How often sgd or nesterov apply each merged gradient in all. RDA lengthens it before, by up to sqrt(learners). */
double dl_outer_gain(const struct dl_sync_spec *sync);

/* The number of arrays of outer optimizer state beside the parameters: 0 to 2. */
uint32_t dl_outer_arrays(const struct dl_sync_spec *sync);

/* The codec of pushes and deltas on a fast link, where the manifest leaves it open. Fast links are metered, too, so
 * they get no more bits than the loss needs at this interval. */
enum dl_codec dl_metered_codec(uint32_t interval);
/* The codecs of a job's updates and pushes on such a link. Pushes are no finer than the updates that they become. */
enum dl_codec dl_fast_update_codec(const struct dl_sync_spec *sync, uint32_t interval);
enum dl_codec dl_fast_push_codec(const struct dl_sync_spec *sync, uint32_t interval, enum dl_codec updates);

/* Fine-tuning always gets the codec of a long interval, so that is the one to pass to the three functions above. */
bool dl_sync_may_be_fine_tuning(const struct dl_sync_spec *sync, enum dl_stage stage);
uint32_t dl_codec_interval(uint32_t interval, bool may_be_fine_tuning);

/* The stage that predictions assume. DL_STAGE_AUTO: only the run can tell. */
enum dl_stage dl_expected_stage(const struct dl_spec *spec);

struct dl_exchange { /* What a job will do on fast links. Every prediction starts from this. */
    uint32_t interval;
    enum dl_codec up, down;
    enum dl_codec metered; /* What both would be if the manifest left them open. */
};

/* After the warm-up, with learners.replicas learners at one site. */
struct dl_exchange dl_expected_exchange(const struct dl_spec *spec);
struct dl_exchange dl_exchange_at(const struct dl_spec *spec, uint32_t interval);

#endif
