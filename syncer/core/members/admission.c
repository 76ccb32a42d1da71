/* Applies the admission rules of admission.h, with one ballot each for tensors, frozen weights and data. */
#include "syncer/core/members/admission.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/data_identity.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "syncer/core/state.h"

#define BUILT_IN "builtin " /* Prefix of the built-in trainer's name (worker/train/trainer.c). */

enum outcome { MATCHES, REPLACES, UNDECIDED, LOSES };

bool sy_hello_is_built_in(const struct dl_wire_hello *hello)
{
    return strncmp(hello->trainer, BUILT_IN, strlen(BUILT_IN)) == 0;
}

/* Equal for identities with the same words in any order; 0 for an empty one. */
static uint64_t hash_words(const char *identity)
{
    uint64_t hash = 0;
    for (const char *word = identity; *word != 0;) {
        word += strspn(word, " ");
        size_t length = strcspn(word, " ");
        hash += length > 0 ? dl_hash64(word, length, 0) : 0;
        word += length;
    }
    return hash;
}

static enum sy_data_age age_of(const struct sy_core *core, const struct dl_wire_hello *hello)
{
    return core->shard.index != 0
               ? SY_DATA_CURRENT
               : sy_revisions_age(&core->admission.revisions, core->shard.spec->training.data.revision,
                                  core->admission.data, hello);
}

/* A value of 0 means that the process does not say, which matches every job. */
static void read_values(const struct sy_core *core, const struct dl_wire_hello *hello, uint64_t layout_hash,
                        uint64_t values[SY_SUBJECTS])
{
    values[SY_SUBJECT_TENSORS] = layout_hash;
    values[SY_SUBJECT_FROZEN] = core->shard.index == 0 ? dl_data_identity_number(hello->trainer, "frozen", 16) : 0;
    values[SY_SUBJECT_DATA] =
        core->shard.index == 0 && age_of(core, hello) == SY_DATA_CURRENT ? hash_words(hello->data) : 0;
    char differences[1];
    if (values[SY_SUBJECT_DATA] != 0 && core->admission.data[0] != 0 &&
        !dl_data_identity_differs(core->admission.data, hello->data, differences, sizeof differences)) {
        values[SY_SUBJECT_DATA] = core->admission.ballots[SY_SUBJECT_DATA].value; /* Some words are optional. */
    }
}

static bool is_open(const struct sy_core *core)
{
    return core->shard.spec->sync.trust == DL_TRUST_OPEN;
}

static bool has_stored_version(const struct sy_core *core)
{
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (core->shard.fragments[i].version > 0 || core->rounds.at[i].state == SY_ROUND_STORING) {
            return true;
        }
    }
    return false;
}

/* What a syncer can tell by itself: the built-in trainer could not run its manifest, and another one has come. */
static bool is_custom_job(const struct sy_core *core)
{
    return core->admission.has_custom && core->shard.spec->training.data.paths.count == 0;
}

/* --- the vote --- */

static bool is_abandoned(const struct sy_core *core, const struct sy_ballot *ballot)
{
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (sy_is_learner(&core->roster.members[m]) && ballot->supports[core->roster.members[m].learner]) {
            return false;
        }
    }
    return !ballot->is_trained;
}

static bool cannot_be_outvoted(const struct sy_core *core, const struct sy_ballot *ballot)
{
    return is_open(core) ? ballot->supports[DL_OWNERS_LEARNER] : 2 * ballot->supporters >= core->roster.wanted;
}

/* Records a learner's dissent, and returns whether its side wins. */
static bool challenge(const struct sy_core *core, struct sy_ballot *ballot, int32_t learner, uint64_t value)
{
    if (is_open(core)) {
        return learner == DL_OWNERS_LEARNER;
    }
    ballot->dissent[learner >= 0 && learner < DL_SPEC_LEARNERS_MAX ? learner : DL_SPEC_LEARNERS_MAX] = value;
    uint32_t votes = 0;
    for (size_t id = 0; id < DL_COUNT_OF(ballot->dissent); id++) {
        votes += ballot->dissent[id] == value ? 1 : 0;
    }
    bool is_split = votes == ballot->supporters && 2 * votes >= core->roster.wanted;
    bool has_owner = ballot->dissent[DL_OWNERS_LEARNER] == value && !ballot->supports[DL_OWNERS_LEARNER];
    return votes > ballot->supporters || (is_split && has_owner);
}

static enum outcome decide(struct sy_core *core, enum sy_subject subject, const struct dl_wire_hello *hello,
                           uint64_t value)
{
    struct sy_ballot *ballot = &core->admission.ballots[subject];
    bool is_tensors = subject == SY_SUBJECT_TENSORS, is_learner = hello->role == DL_ROLE_LEARNER;
    if (value == 0 || value == ballot->value) {
        return MATCHES;
    }
    if (ballot->value == 0) { /* An evaluator has no vote, but it cannot join a job without tensors. */
        return is_learner || is_tensors ? REPLACES : MATCHES;
    }
    if (ballot->is_settled || (is_tensors && has_stored_version(core))) {
        return LOSES;
    }
    bool is_free = is_abandoned(core, ballot), is_owner = is_open(core) && hello->learner == DL_OWNERS_LEARNER;
    if (subject == SY_SUBJECT_DATA && !is_free && !is_owner &&
        dl_data_identity_differs_in_layout(core->admission.data, hello->data)) {
        return LOSES; /* No vote is needed: the learner returns at once with the job's layout. */
    }
    if (is_learner && (is_free || challenge(core, ballot, hello->learner, value))) {
        return REPLACES;
    }
    /* In a split job the side of learner 0 wins, so the result stays open until it has taken one. */
    bool is_certain = ballot->supports[DL_OWNERS_LEARNER] || 2 * ballot->supporters > core->roster.wanted;
    return !is_tensors && !is_free && is_certain && cannot_be_outvoted(core, ballot) ? LOSES : UNDECIDED;
}

static void replace(struct sy_core *core, enum sy_subject subject, const struct dl_wire_hello *hello, uint64_t value,
                    struct sy_ruling *ruling)
{
    static const char *const dismissals[SY_SUBJECTS] = {
        [SY_SUBJECT_TENSORS] = "the job now uses the tensors that other learners bring",
        [SY_SUBJECT_FROZEN] = "the job now uses the frozen weights that other learners bring",
        [SY_SUBJECT_DATA] = "the job now uses the data that other learners bring",
    };
    struct sy_ballot *ballot = &core->admission.ballots[subject];
    if (ballot->value != 0) {
        ruling->dismissal = dismissals[subject];
        ruling->dismisses_evaluators = true;
        sy_queue_note(&core->queue, true, "%s uid=%.40s", dismissals[subject], hello->uid);
    }
    /* The winners keep their votes, so that the losers cannot win again merely by reconnecting sooner. */
    ballot->supporters = 0;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        ballot->supports[id] = ballot->dissent[id] == value;
        ballot->supporters += ballot->supports[id] ? 1 : 0;
    }
    memset(ballot->dissent, 0, sizeof ballot->dissent);
    ballot->value = value;
    ballot->is_trained = false;
    if (subject == SY_SUBJECT_TENSORS) {
        core->admission.is_built_in = false;
    } else if (subject == SY_SUBJECT_FROZEN) {
        core->guard.frozen = value;
    } else {
        snprintf(core->admission.data, sizeof core->admission.data, "%s", hello->data);
    }
}

/* --- refusals --- */

static enum dl_rc deny(struct dl_wire_refuse *refuse, enum dl_refusal code, const char *fmt, ...) DL_PRINTF(3, 4);
static enum dl_rc deny(struct dl_wire_refuse *refuse, enum dl_refusal code, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    vsnprintf(refuse->text, sizeof refuse->text, fmt, args);
    va_end(args);
    refuse->code = (uint16_t)code;
    return DL_EDENIED;
}

static enum dl_rc check_manifest(const struct sy_core *core, const struct sy_application *application,
                                 struct dl_wire_refuse *refuse)
{
    const struct dl_training_spec *training = &core->shard.spec->training;
    const char *data = application->hello->data;
    if (application->manifest_difference != NULL) {
        return deny(refuse, DL_REFUSE_LAYOUT, "%.180s: its manifest is not the one that the syncer has",
                    application->manifest_difference);
    }
    if (data[0] == 0 || core->shard.index != 0) {
        return DL_OK;
    }
    /* Only the job's own learners are about to be replaced, and are needed until then. */
    enum sy_data_age age = age_of(core, application->hello);
    bool may_be_outdated = application->hello->role == DL_ROLE_LEARNER && !application->is_site;
    if (age == SY_DATA_UNKNOWN || (age == SY_DATA_OUTDATED && !may_be_outdated)) {
        const struct sy_revisions *revisions = &core->admission.revisions;
        uint32_t stated = sy_revision_stated(application->hello);
        return deny(refuse, DL_REFUSE_REVISION,
                    "this process has data of revision %u, the job is at spec.training.data.revision %u: "
                    "start it again with the job's manifest",
                    stated != 0 ? stated : revisions->earlier[sy_revisions_find(revisions, application->hello)].number,
                    training->data.revision);
    }
    const struct {
        const char *word, *field;
        uint64_t value;
    } facts[] = {{"seed", "seed", training->seed},
                 {"sequence", "model.sequenceLength", training->model.sequence_length}};
    for (size_t i = 0; i < DL_COUNT_OF(facts) && sy_hello_is_built_in(application->hello); i++) {
        uint64_t theirs = dl_data_identity_number(data, facts[i].word, 10);
        if (theirs != facts[i].value) {
            return deny(refuse, DL_REFUSE_DATA,
                        "other data than the job's: spec.training.%s %" PRIu64 ", here %" PRIu64
                        "; start this process with the job's manifest",
                        facts[i].field, facts[i].value, theirs);
        }
    }
    return DL_OK;
}

static const char *data_remedy(const char *kept, const char *theirs, bool is_site)
{
    if (dl_data_identity_differs_in_layout(kept, theirs)) {
        return "the learner joins again with the job's layout";
    }
    return is_site ? "copy the job's, or train on this site's own with data=False (callbacks: share_data=False)"
                   : "put them back and suspend and resume the job, or raise spec.training.data.revision";
}

static enum dl_rc deny_mismatch(const struct sy_core *core, const struct sy_application *application,
                                enum sy_subject subject, uint64_t value, bool is_final, struct dl_wire_refuse *refuse)
{
    static const char pending[] = "waiting for more learners to decide";
    enum dl_refusal code = !is_final ? DL_REFUSE_BUSY : subject == SY_SUBJECT_DATA ? DL_REFUSE_DATA : DL_REFUSE_LAYOUT;
    snprintf(refuse->fields, sizeof refuse->fields, "reason=%s",
             subject == SY_SUBJECT_TENSORS  ? "tensors"
             : subject == SY_SUBJECT_FROZEN ? "frozen"
                                            : "data");
    if (subject == SY_SUBJECT_TENSORS) {
        const char *difference = application->layout_difference;
        return deny(refuse, code, "%s", difference != NULL ? difference : "other tensors than the job's");
    }
    if (subject == SY_SUBJECT_FROZEN) {
        return deny(refuse, code, "other frozen weights than the job's: digest %016" PRIx64 ", here %016" PRIx64 "; %s",
                    core->admission.ballots[subject].value, value,
                    is_final ? "load the same base model and revision everywhere, and seed any random frozen part"
                             : pending);
    }
    const char *kept = core->admission.data, *theirs = application->hello->data;
    dl_data_identity_append_fields(kept, theirs, refuse->fields, sizeof refuse->fields);
    char differences[130];
    (void)dl_data_identity_differs(kept, theirs, differences, sizeof differences);
    return deny(refuse, code, "other data than the job's: %s; %s", differences,
                is_final ? data_remedy(kept, theirs, application->is_site && !sy_hello_is_built_in(application->hello))
                         : pending);
}

/* --- events --- */

enum dl_rc sy_core_check_custom_job(const struct sy_core *core, const struct dl_wire_hello *hello,
                                    struct dl_wire_refuse *refuse)
{
    if (!sy_hello_is_built_in(hello) || has_stored_version(core)) {
        return DL_OK;
    }
    return deny(refuse, DL_REFUSE_BUSY,
                "this job has its own training program, which has not provided the initial weights yet: run that "
                "program here, unless the built-in trainer is meant to follow it");
}

enum dl_rc sy_core_on_application(struct sy_core *core, const struct sy_application *application,
                                  struct sy_ruling *ruling, struct dl_wire_refuse *refuse)
{
    const struct dl_wire_hello *hello = application->hello;
    if (check_manifest(core, application, refuse) != DL_OK) {
        return DL_EDENIED;
    }
    if (is_custom_job(core) && sy_core_check_custom_job(core, hello, refuse) != DL_OK) {
        return DL_EDENIED;
    }
    /* A process that is refused on one subject must not change another. */
    uint64_t values[SY_SUBJECTS];
    enum outcome outcomes[SY_SUBJECTS];
    enum sy_subject worst = SY_SUBJECT_TENSORS;
    read_values(core, hello, application->layout_hash, values);
    for (enum sy_subject subject = SY_SUBJECT_TENSORS; subject < SY_SUBJECTS; subject++) {
        outcomes[subject] = decide(core, subject, hello, values[subject]);
        worst = outcomes[subject] > outcomes[worst] ? subject : worst;
    }
    if (outcomes[worst] >= UNDECIDED) {
        return deny_mismatch(core, application, worst, values[worst], outcomes[worst] == LOSES, refuse);
    }
    if (hello->role == DL_ROLE_LEARNER && age_of(core, hello) == SY_DATA_NEXT) {
        core->admission.has_next = true;
        return deny(refuse, DL_REFUSE_BUSY, "the job is changing to revision %u of its data",
                    core->shard.spec->training.data.revision);
    }
    *ruling = (struct sy_ruling){0};
    for (enum sy_subject subject = SY_SUBJECT_TENSORS; subject < SY_SUBJECTS; subject++) {
        if (outcomes[subject] == REPLACES) {
            replace(core, subject, hello, values[subject], ruling);
        }
    }
    if (hello->role != DL_ROLE_LEARNER) {
        return DL_OK;
    }
    core->admission.has_custom = core->admission.has_custom || !sy_hello_is_built_in(hello);
    if (sy_hello_is_built_in(hello) && !core->admission.is_built_in && !is_custom_job(core)) {
        core->admission.is_built_in = true;
        /* Initial weights that are on their way have not been compared with the manifest. */
        ruling->dismissal =
            has_stored_version(core) ? ruling->dismissal : "the job's tensors are those of its manifest";
    }
    bool is_founder = ruling->dismissal != NULL || (core->roster.connected == 0 && core->rounds.merged == 0);
    ruling->describes_job = is_open(core) ? hello->learner == DL_OWNERS_LEARNER : is_founder;
    return DL_OK;
}

static void settle(const struct sy_core *core, struct sy_ballot *ballot)
{
    bool is_confirmed = cannot_be_outvoted(core, ballot) || (!is_open(core) && ballot->supporters >= 2);
    ballot->is_settled = ballot->is_settled || (ballot->is_trained && is_confirmed);
}

void sy_admission_joined(struct sy_core *core, uint32_t member, const struct dl_wire_hello *hello)
{
    struct sy_revisions *revisions = &core->admission.revisions;
    uint32_t learner = core->roster.members[member].learner;
    uint64_t values[SY_SUBJECTS];
    bool is_outdated = age_of(core, hello) == SY_DATA_OUTDATED;
    sy_lease_set_outdated(&core->leases, member,
                          is_outdated ? &revisions->earlier[sy_revisions_find(revisions, hello)] : NULL, hello->data);
    read_values(core, hello, core->admission.ballots[SY_SUBJECT_TENSORS].value, values);
    for (size_t subject = 0; subject < SY_SUBJECTS; subject++) {
        struct sy_ballot *ballot = &core->admission.ballots[subject];
        ballot->dissent[learner] = 0;
        if (values[subject] != 0 && values[subject] == ballot->value && !ballot->supports[learner]) {
            ballot->supports[learner] = true;
            ballot->supporters++;
            settle(core, ballot);
        }
    }
}

void sy_admission_merged(struct sy_core *core, uint32_t learner)
{
    for (size_t subject = 0; subject < SY_SUBJECTS; subject++) {
        struct sy_ballot *ballot = &core->admission.ballots[subject];
        ballot->is_trained = ballot->is_trained || ballot->supports[learner];
        settle(core, ballot);
    }
}

void sy_core_restore_admission(struct sy_core *core, uint64_t layout_hash, const char *data)
{
    const uint64_t values[SY_SUBJECTS] = {[SY_SUBJECT_TENSORS] = layout_hash,
                                          [SY_SUBJECT_FROZEN] = core->guard.frozen,
                                          [SY_SUBJECT_DATA] = hash_words(data)};
    snprintf(core->admission.data, sizeof core->admission.data, "%s", data);
    for (size_t subject = 0; subject < SY_SUBJECTS; subject++) {
        struct sy_ballot *ballot = &core->admission.ballots[subject];
        ballot->value = values[subject];
        ballot->is_trained = ballot->is_settled = values[subject] != 0 && core->rounds.merged > 0;
    }
}

void sy_core_restore_revisions(struct sy_core *core, const struct sy_revisions *revisions)
{
    core->admission.revisions = *revisions;
}

bool sy_core_awaits_revision(const struct sy_core *core)
{
    return core->admission.has_next;
}

bool sy_core_has_outdated_data(const struct sy_core *core, uint32_t member)
{
    return member < core->shard.slots && core->leases.members[member].outdated != NULL;
}

const char *sy_core_data_identity(const struct sy_core *core)
{
    return core->admission.data;
}

bool sy_core_expects_drawn_weights(const struct sy_core *core, uint32_t member)
{
    uint32_t trained = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        trained += sy_is_learner(&core->roster.members[m]) && core->reports.members[m].step > 0 ? 1 : 0;
    }
    /* A syncer that has lost its state gets the trained model back from the learners. */
    bool is_brought_back = core->reports.members[member].step > 0 && 2 * trained >= core->roster.connected;
    is_brought_back = is_brought_back || sy_shard_is_taking_over(&core->shard);
    return core->admission.is_built_in && core->shard.spec->training.initial_weights[0] == 0 && !is_brought_back;
}
