/* Combines the views of several syncer shards into one of the job, by the rules in fields.c and those here, which
 * choose between whole records. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "common/status/status.h"

/* The job has succeeded only when all shards have. The enum's order is the order of harm. */
static int worse_result(int a, int b)
{
    return a == DL_STATUS_RESULT_NONE || b == DL_STATUS_RESULT_NONE ? DL_STATUS_RESULT_NONE : DL_MAX(a, b);
}

static void combine_validations(struct dl_job_status *all, const struct dl_job_status *one)
{
    const struct dl_validation *first = &one->validation_first, *last = &one->validation_last;
    if (first->known && (!all->validation_first.known || first->tokens < all->validation_first.tokens)) {
        all->validation_first = *first;
    }
    if (last->known && (!all->validation_last.known || last->tokens > all->validation_last.tokens)) {
        all->validation_last = *last;
    }
}

/* A rollback needs the checkpoint on every shard, and a failover may have cost one shard all of them. */
static bool overrules_advice(const struct dl_job_status *status, const struct dl_job_status *other)
{
    return strcmp(status->degraded, DL_DEGRADED_WORSE) == 0 && status->roll_back_to[0] == 0 &&
           other->roll_back_to[0] != 0;
}

/* The first shard's warning stands, unless another is more urgent. Training has stopped only if all shards say so. */
static void combine_warnings(struct dl_job_status *all, const struct dl_job_status *one)
{
    bool has_stopped = all->warning_code == DL_CODE_STOPPED;
    if (one->warning_code == DL_CODE_STOPPED) {
        if (has_stopped) {
            snprintf(all->degraded, sizeof all->degraded, DL_DEGRADED_STALLED);
        }
        return;
    }
    bool yields =
        one->warning[0] != 0 && (all->warning_code == DL_CODE_DISSENT || all->warning_code == DL_CODE_HELD_BACK);
    if (all->warning[0] == 0 || has_stopped || yields || (all->degraded[0] == 0 && one->degraded[0] != 0) ||
        overrules_advice(one, all)) {
        memcpy(all->degraded, one->degraded, sizeof all->degraded);
        memcpy(all->warning, one->warning, sizeof all->warning);
        all->warning_code = one->warning_code;
        memcpy(all->roll_back_to, one->roll_back_to, sizeof all->roll_back_to);
    }
}

/* The loss, and the message of equal phases, come from the shard that has heard of the most tokens. Ties go to the
 * lower shard number. Means are weighted by the shards' numbers of fragments. */
static void combine_job(struct dl_job_status *all, const struct dl_job_status *one)
{
    bool knows_more = one->tokens > all->tokens || (isnan(all->loss) && !isnan(one->loss));
    bool says_more = overrules_advice(one, all) || (knows_more && !overrules_advice(all, one));
    if (one->phase < all->phase || (one->phase == all->phase && says_more)) {
        memcpy(all->message, one->message, sizeof all->message);
    }
    combine_warnings(all, one);
    if (all->model_warning[0] == 0) {
        memcpy(all->model_warning, one->model_warning, sizeof all->model_warning);
    }
    if (all->storage_warning[0] == 0) {
        memcpy(all->storage_warning, one->storage_warning, sizeof all->storage_warning);
        all->storage_warning_code = one->storage_warning_code;
    }
    all->loss = knows_more && !isnan(one->loss) ? one->loss : all->loss;
    all->tuning = one->tuning.interval > all->tuning.interval ? one->tuning : all->tuning;
    all->data = one->data.known ? one->data : all->data; /* Only shard 0 keeps the ledger. */
    all->audit = one->audit.known ? one->audit : all->audit;
    all->result = worse_result(all->result, one->result);
    combine_validations(all, one);
    dl_record_combine(&dl_job_record, all, one,
                      (double)one->fragment_count / DL_MAX(all->fragment_count + one->fragment_count, 1u));
}

/* The link is that with the slowest measured uplink. */
static void combine_learner(struct dl_learner_status *all, const struct dl_learner_status *one)
{
    double uplink = one->network.up_bytes_per_second, slowest = all->network.up_bytes_per_second;
    all->network = uplink > 0 && (slowest <= 0 || uplink < slowest) ? one->network : all->network;
    all->loss = one->step > all->step ? one->loss : all->loss;
    all->admission = 0;
    dl_record_combine(&dl_learner_record, all, one, (double)one->shards / DL_MAX(all->shards + one->shards, 1u));
}

/* A process that came back under the same uid is listed several times by one shard, newest admission first. */
static bool is_superseded(const struct dl_learner_status *entries, uint32_t index)
{
    const struct dl_learner_status *entry = &entries[index];
    for (uint32_t i = index; i > 0 && entries[i - 1].learner == entry->learner; i--) {
        if (strcmp(entries[i - 1].uid, entry->uid) == 0) {
            return true;
        }
    }
    return false;
}

/* Merges the lists of learners into one entry for each pair of learner id and uid. */
static void combine_learners(struct dl_job_status *all, const struct dl_job_status *one)
{
    uint32_t before = all->learner_count;
    for (uint32_t i = 0; i < one->learner_count; i++) {
        const struct dl_learner_status *entry = &one->learners[i];
        if (is_superseded(one->learners, i)) {
            continue;
        }
        uint32_t at = 0;
        while (at < before &&
               (all->learners[at].learner != entry->learner || strcmp(all->learners[at].uid, entry->uid) != 0)) {
            at++;
        }
        if (at < before) {
            combine_learner(&all->learners[at], entry);
        } else {
            all->learners[all->learner_count++] = *entry;
        }
    }
}

/* A learner that some shards count as connected and others do not list is not yet, or no longer,
 * part of the ensemble. */
static void mark_partly_connected(struct dl_job_status *all)
{
    for (uint32_t i = 0; i < all->learner_count; i++) {
        if (all->learners[i].link == DL_LINK_CONNECTED && all->learners[i].shards < all->shards_heard) {
            all->learners[i].link = DL_LINK_LOST;
        }
    }
}

static void find_whole_checkpoint(const struct dl_job_status *const *shards, uint32_t count,
                                  char out[DL_STATUS_WORD_MAX])
{
    out[0] = 0;
    for (uint32_t i = 0; i < count; i++) {
        if (shards[i] == NULL || (i > 0 && strcmp(shards[i]->last_checkpoint, out) != 0)) {
            out[0] = 0;
            return;
        }
        memcpy(out, shards[i]->last_checkpoint, DL_STATUS_WORD_MAX);
    }
}

enum dl_rc dl_status_combine(const struct dl_job_status *const *shards, uint32_t count, struct dl_job_status *out,
                             struct dl_err *err)
{
    const struct dl_job_status *first = NULL;
    size_t learners = 0, fragments = 0;
    for (uint32_t i = count; i-- > 0;) {
        first = shards[i] != NULL ? shards[i] : first;
        learners += shards[i] != NULL ? shards[i]->learner_count : 0;
        fragments += shards[i] != NULL ? shards[i]->fragment_count : 0;
    }
    struct dl_job_status all;
    dl_status_init(&all);
    all = first != NULL ? *first : all;
    all.shards = count;
    all.shard = all.shards_heard = all.learner_count = all.fragment_count = 0;
    all.sites = (struct dl_sites){0};
    all.learner_warnings = (struct dl_warnings){0};
    all.learners = calloc(learners + 1, sizeof *all.learners);
    all.fragments = calloc(fragments + 1, sizeof *all.fragments);
    bool has_memory = all.learners != NULL && all.fragments != NULL;
    for (uint32_t i = 0; has_memory && i < count; i++) {
        const struct dl_job_status *one = shards[i];
        if (one == NULL) {
            continue;
        }
        if (all.shards_heard++ > 0) {
            combine_job(&all, one);
        }
        combine_learners(&all, one);
        for (uint32_t f = 0; f < one->fragment_count; f++) {
            all.fragments[all.fragment_count++] = one->fragments[f];
        }
        has_memory = dl_sites_combine(&all.sites, &one->sites);
        for (uint32_t w = 0; has_memory && w < one->learner_warnings.count; w++) {
            has_memory = dl_warnings_append(&all.learner_warnings, &one->learner_warnings.items[w]);
        }
    }
    if (!has_memory) {
        dl_status_release(&all);
        return dl_err_set(err, DL_ENOMEM, "no memory to combine the status of %u shards", count);
    }
    if (all.fragment_count == 0) { /* There is nothing to take the mean of. */
        all.tokens_merged = 0;
        all.tokens_lost = NAN;
    }
    mark_partly_connected(&all);
    dl_status_sort(&all);
    find_whole_checkpoint(shards, count, all.whole_checkpoint);
    if (all.shards_heard > 0 && all.shards_heard < count) {
        all.result = DL_STATUS_RESULT_NONE;
        all.phase = DL_STATUS_UNREACHABLE;
        snprintf(all.message, sizeof all.message, "%u of %u syncers answer", all.shards_heard, count);
    }
    dl_status_release(out);
    *out = all;
    return DL_OK;
}
