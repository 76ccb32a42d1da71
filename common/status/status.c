/* Reads and writes the /status of a syncer, or of a whole job, as struct dl_job_status. */
#include "common/status/status.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "common/spec/unit.h"

static const char *const leave_names[DL_LEAVE_KINDS] = {"goodbye", "preempted", "lost", "superseded", "protocol"};
static const char *const time_names[DL_TIME_KINDS] = {"wait", "transfer", "grace", "merge", "commit", "total"};

static const char *const phase_names[DL_STATUS_PHASE_COUNT] = {
    "Unreachable", "WaitingForLearners", "Seeding", "WaitingForQuorum", "Warmup", "Training", "Finishing", "Ended",
};
static const char *const link_names[] = {"banned", "left", "lost", "connected"};
static const char *const result_names[] = {"succeeded", "requested", "timeout", "failed"};

const char *dl_status_phase_name(enum dl_status_phase phase)
{
    return phase_names[phase];
}

const char *dl_learner_link_name(enum dl_learner_link link)
{
    return link_names[link];
}

const char *dl_status_result_name(int result)
{
    return result >= 0 && result < (int)DL_COUNT_OF(result_names) ? result_names[result] : NULL;
}

int dl_status_result_parse(const char *name)
{
    for (int i = 0; name != NULL && i < (int)DL_COUNT_OF(result_names); i++) {
        if (strcmp(name, result_names[i]) == 0) {
            return i;
        }
    }
    return DL_STATUS_RESULT_NONE;
}

void dl_status_init(struct dl_job_status *status)
{
    *status = (struct dl_job_status){.loss = NAN,
                                     .goodput = NAN,
                                     .tokens_lost = NAN,
                                     .waiting_others = NAN,
                                     .waiting_merges = NAN,
                                     .result = DL_STATUS_RESULT_NONE,
                                     .message = "no syncer has answered yet"};
}

void dl_status_release(struct dl_job_status *status)
{
    free(status->learners);
    free(status->fragments);
    free(status->sites.items);
    dl_status_init(status);
}

const struct dl_learner_status *dl_status_learner(const struct dl_job_status *status, uint32_t learner)
{
    for (uint32_t i = 0; i < status->learner_count; i++) {
        if (status->learners[i].learner == learner) {
            return &status->learners[i];
        }
    }
    return NULL;
}

double dl_status_learner_share(const struct dl_job_status *status, uint32_t learner)
{
    double merged = 0, lost = 0;
    for (uint32_t i = 0; i < status->learner_count; i++) {
        if (status->learners[i].learner == learner) {
            merged += status->learners[i].tokens_merged;
            lost += status->learners[i].tokens_lost;
        }
    }
    return dl_merged_share(merged, lost);
}

/* --- reading --- */

static struct dl_network_status network_parse(const cJSON *item)
{
    struct dl_network_status network = {.up_bytes_per_second = dl_json_double(item, "upBytesPerSecond", 0),
                                        .down_bytes_per_second = dl_json_double(item, "downBytesPerSecond", 0),
                                        .needed_bytes_per_second = dl_json_double(item, "neededBytesPerSecond", 0),
                                        .rtt_seconds = dl_json_double(item, "rttSeconds", 0),
                                        .interval = dl_json_u32(item, "interval", 0)};
    snprintf(network.codec, sizeof network.codec, "%s", dl_json_text(item, "codec", ""));
    return network;
}

static struct dl_tuning_status tuning_parse(const cJSON *item)
{
    struct dl_tuning_status tuning = {.interval = dl_json_u32(item, "interval", 0),
                                      .overlap = dl_json_u32(item, "overlap", 0)};
    snprintf(tuning.compression, sizeof tuning.compression, "%s", dl_json_text(item, "compression", ""));
    snprintf(tuning.broadcast_compression, sizeof tuning.broadcast_compression, "%s",
             dl_json_text(item, "broadcastCompression", ""));
    return tuning;
}

static enum dl_status_phase phase_parse(const char *name)
{
    for (int i = 0; name != NULL && i < DL_STATUS_PHASE_COUNT; i++) {
        if (strcmp(name, phase_names[i]) == 0) {
            return (enum dl_status_phase)i;
        }
    }
    return DL_STATUS_UNREACHABLE;
}

static enum dl_learner_link link_parse(const char *name)
{
    for (int i = 0; name != NULL && i < (int)DL_COUNT_OF(link_names); i++) {
        if (strcmp(name, link_names[i]) == 0) {
            return (enum dl_learner_link)i;
        }
    }
    return DL_LINK_LEFT;
}

static struct dl_validation validation_parse(const cJSON *item)
{
    struct dl_validation validation = {.loss = dl_json_double(item, "loss", NAN)};
    validation.known = isfinite(validation.loss);
    validation.tokens = dl_json_u64(item, "tokens", 0);
    validation.round = dl_json_u64(item, "round", 0);
    return validation;
}

static int compare_learners(const void *left, const void *right)
{
    const struct dl_learner_status *a = left, *b = right;
    if (a->learner != b->learner) {
        return a->learner < b->learner ? -1 : 1;
    }
    return a->admission == b->admission ? 0 : (a->admission > b->admission ? -1 : 1);
}

static int compare_fragments(const void *left, const void *right)
{
    const struct dl_fragment_status *a = left, *b = right;
    return a->fragment == b->fragment ? 0 : (a->fragment < b->fragment ? -1 : 1);
}

static uint32_t array_size(const cJSON *array, uint32_t most)
{
    int size = cJSON_IsArray(array) ? cJSON_GetArraySize(array) : 0;
    return DL_MIN((uint32_t)size, most);
}

static bool learners_parse(const cJSON *array, struct dl_job_status *status)
{
    uint32_t count = array_size(array, DL_STATUS_LEARNERS_MAX);
    status->learners = calloc(count + 1, sizeof *status->learners);
    if (status->learners == NULL) {
        return false;
    }
    const cJSON *item = cJSON_IsArray(array) ? array->child : NULL;
    for (uint32_t i = 0; i < count && item != NULL; i++, item = item->next) {
        struct dl_learner_status *learner = &status->learners[i];
        learner->learner = dl_json_u32(item, "learner", 0);
        snprintf(learner->uid, sizeof learner->uid, "%s", dl_json_text(item, "uid", ""));
        snprintf(learner->pool, sizeof learner->pool, "%s", dl_json_text(item, "pool", ""));
        snprintf(learner->site, sizeof learner->site, "%s", dl_json_text(item, "site", ""));
        learner->admission = dl_json_u64(item, "admission", 0);
        learner->link = link_parse(dl_json_text(item, "state", NULL));
        learner->step = dl_json_u64(item, "step", 0);
        learner->tokens = dl_json_u64(item, "tokens", 0);
        learner->tokens_per_second = dl_json_double(item, "tokensPerSecond", 0);
        learner->step_seconds = dl_json_double(item, "stepSeconds", 0);
        learner->loss = dl_json_double(item, "loss", NAN);
        learner->behind = dl_json_u64(item, "behind", 0);
        learner->heard_seconds_ago = dl_json_double(item, "heardSecondsAgo", 0);
        learner->pushes_merged = dl_json_u64(item, "pushesMerged", 0);
        learner->tokens_merged = dl_json_double(item, "tokensMerged", 0);
        learner->tokens_lost = dl_json_double(item, "tokensLost", 0);
        learner->network = network_parse(cJSON_GetObjectItemCaseSensitive(item, "link"));
        learner->is_remote = dl_json_bool(item, "remote", false);
        learner->download = dl_json_double(item, "download", 1);
        learner->waited_seconds = dl_json_double(item, "waitedSeconds", 0);
        learner->state_from = dl_json_u32(item, "stateFrom", UINT32_MAX) + 1;
        learner->shards = dl_json_u32(item, "shards", 1);
    }
    status->learner_count = count;
    qsort(status->learners, count, sizeof *status->learners, compare_learners);
    return true;
}

static bool fragments_parse(const cJSON *array, struct dl_job_status *status)
{
    uint32_t count = array_size(array, DL_SPEC_FRAGMENTS_MAX);
    status->fragments = calloc(count + 1, sizeof *status->fragments);
    if (status->fragments == NULL) {
        return false;
    }
    const cJSON *item = cJSON_IsArray(array) ? array->child : NULL;
    for (uint32_t i = 0; i < count && item != NULL; i++, item = item->next) {
        status->fragments[i] = (struct dl_fragment_status){
            .fragment = dl_json_u32(item, "fragment", 0),
            .version = dl_json_u64(item, "version", 0),
            .round = dl_json_u64(item, "round", 0),
            .open = dl_json_bool(item, "open", false),
            .have = dl_json_u32(item, "have", 0),
            .need = dl_json_u32(item, "need", 0),
            .asked = dl_json_u32(item, "asked", 0),
        };
    }
    status->fragment_count = count;
    qsort(status->fragments, count, sizeof *status->fragments, compare_fragments);
    return true;
}

static void counters_parse(const cJSON *tree, struct dl_job_status *status)
{
    const cJSON *verdicts = cJSON_GetObjectItemCaseSensitive(tree, "verdicts");
    for (int i = 0; i < DL_VERDICT_COUNT; i++) {
        status->verdicts[i] = dl_json_u64(verdicts, dl_verdict_name((enum dl_verdict)i), 0);
    }
    const cJSON *leaves = cJSON_GetObjectItemCaseSensitive(tree, "leaves");
    for (int i = 0; i < DL_LEAVE_KINDS; i++) {
        status->leaves[i] = dl_json_u64(leaves, leave_names[i], 0);
    }
    const cJSON *times = cJSON_GetObjectItemCaseSensitive(tree, "times");
    for (int i = 0; i < DL_TIME_KINDS; i++) {
        status->times[i] = dl_json_double(times, time_names[i], 0);
    }
    status->joins = dl_json_u64(tree, "joins", 0);
    status->refusals = dl_json_u64(tree, "refusals", 0);
    status->grace_seconds = dl_json_double(tree, "graceSeconds", 0);
    status->bytes_in = dl_json_u64(tree, "bytesIn", 0);
    status->bytes_out = dl_json_u64(tree, "bytesOut", 0);
    status->parameters = dl_json_u64(tree, "parameters", 0);
    status->resident_bytes = dl_json_u64(tree, "residentBytes", 0);
    status->uptime_seconds = dl_json_double(tree, "uptimeSeconds", 0);
}

static struct dl_data_status data_parse(const cJSON *tree)
{
    return (struct dl_data_status){.known = tree != NULL,
                                   .positions = dl_json_u64(tree, "positions", 0),
                                   .span = dl_json_u64(tree, "span", 0),
                                   .counted = dl_json_u64(tree, "counted", 0),
                                   .leased = dl_json_u64(tree, "leased", 0),
                                   .queued = dl_json_u64(tree, "queued", 0)};
}

enum dl_rc dl_status_parse_tree(const cJSON *tree, struct dl_job_status *out, struct dl_err *err)
{
    if (dl_json_text(tree, "phase", NULL) == NULL) {
        return dl_err_set(err, DL_EINVAL, "this is not a syncer's status: no member 'phase'");
    }
    struct dl_job_status status;
    dl_status_init(&status);
    snprintf(status.job, sizeof status.job, "%s", dl_json_text(tree, "job", ""));
    status.shard = dl_json_u32(tree, "shard", 0);
    status.shards = dl_json_u32(tree, "shards", 1);
    status.shards_heard = dl_json_u32(tree, "shardsHeard", 1);
    status.phase = phase_parse(dl_json_text(tree, "phase", NULL));
    snprintf(status.message, sizeof status.message, "%s", dl_json_text(tree, "message", ""));
    snprintf(status.warning, sizeof status.warning, "%s", dl_json_text(tree, "warning", ""));
    snprintf(status.degraded, sizeof status.degraded, "%s", dl_json_text(tree, "degraded", ""));
    status.round = dl_json_u64(tree, "round", 0);
    status.step = dl_json_u64(tree, "step", 0);
    status.tokens = dl_json_u64(tree, "tokens", 0);
    status.unit = dl_unit_parse(dl_json_text(tree, "unit", ""));
    status.token_budget = dl_json_u64(tree, "tokenBudget", 0);
    status.tokens_merged = dl_json_double(tree, "tokensMerged", 0);
    status.tokens_lost = dl_json_double(tree, "tokensLost", NAN);
    status.tuning = tuning_parse(cJSON_GetObjectItemCaseSensitive(tree, "tuning"));
    status.loss = dl_json_double(tree, "loss", NAN);
    status.goodput = dl_json_double(tree, "goodput", NAN);
    status.computed_seconds = dl_json_double(tree, "computedSeconds", 0);
    status.possible_seconds = dl_json_double(tree, "possibleSeconds", 0);
    const cJSON *waiting = cJSON_GetObjectItemCaseSensitive(tree, "waiting");
    status.waiting_others = dl_json_double(waiting, "others", NAN);
    status.waiting_merges = dl_json_double(waiting, "merges", NAN);
    const cJSON *quorum = cJSON_GetObjectItemCaseSensitive(tree, "quorum");
    status.quorum_have = dl_json_u32(quorum, "have", 0);
    status.quorum_need = dl_json_u32(quorum, "need", 0);
    status.learners_wanted = dl_json_u32(tree, "learnersWanted", 0);
    status.connected = dl_json_u32(tree, "connected", 0);
    const cJSON *validation = cJSON_GetObjectItemCaseSensitive(tree, "validation");
    status.validation_first = validation_parse(cJSON_GetObjectItemCaseSensitive(validation, "first"));
    status.validation_last = validation_parse(cJSON_GetObjectItemCaseSensitive(validation, "last"));
    status.data = data_parse(cJSON_GetObjectItemCaseSensitive(tree, "data"));
    status.result = dl_status_result_parse(dl_json_text(tree, "result", NULL));
    counters_parse(tree, &status);
    status.remote = dl_json_u32(tree, "remote", 0);
    if (!learners_parse(cJSON_GetObjectItemCaseSensitive(tree, "learners"), &status) ||
        !dl_sites_parse(&status.sites, cJSON_GetObjectItemCaseSensitive(tree, "sites")) ||
        !fragments_parse(cJSON_GetObjectItemCaseSensitive(tree, "fragments"), &status)) {
        dl_status_release(&status);
        return dl_err_set(err, DL_ENOMEM, "no memory for the status of job %s", dl_json_text(tree, "job", ""));
    }
    dl_status_release(out);
    *out = status;
    return DL_OK;
}

enum dl_rc dl_status_parse(const char *text, size_t size, struct dl_job_status *out, struct dl_err *err)
{
    cJSON *tree = NULL;
    enum dl_rc rc = dl_json_parse(text, size, &tree, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = dl_status_parse_tree(tree, out, err);
    cJSON_Delete(tree);
    return rc;
}

/* --- writing --- */

static void put_validation(const char *key, const struct dl_validation *validation, struct dl_json_out *out)
{
    dl_json_object_begin(out, key);
    dl_json_put_double(out, "loss", validation->loss);
    dl_json_put_u64(out, "tokens", validation->tokens);
    dl_json_put_u64(out, "round", validation->round);
    dl_json_object_end(out);
}

static void put_work(double tokens_merged, double tokens_lost, struct dl_json_out *out)
{
    dl_json_put_double(out, "tokensMerged", tokens_merged);
    dl_json_put_double(out, "tokensLost", tokens_lost);
    dl_json_put_double(out, "mergedShare", dl_merged_share(tokens_merged, tokens_lost));
}

static void put_network(const struct dl_network_status *network, struct dl_json_out *out)
{
    dl_json_object_begin(out, "link");
    dl_json_put_double(out, "upBytesPerSecond", network->up_bytes_per_second);
    dl_json_put_double(out, "downBytesPerSecond", network->down_bytes_per_second);
    dl_json_put_double(out, "neededBytesPerSecond", network->needed_bytes_per_second);
    dl_json_put_double(out, "rttSeconds", network->rtt_seconds);
    dl_json_put_u64(out, "interval", network->interval);
    dl_json_put_text(out, "codec", network->codec);
    dl_json_object_end(out);
}

static void put_tuning(const struct dl_tuning_status *tuning, struct dl_json_out *out)
{
    if (tuning->interval == 0) {
        return;
    }
    dl_json_object_begin(out, "tuning");
    dl_json_put_u64(out, "interval", tuning->interval);
    dl_json_put_u64(out, "overlap", tuning->overlap);
    dl_json_put_text(out, "compression", tuning->compression);
    dl_json_put_text(out, "broadcastCompression", tuning->broadcast_compression);
    dl_json_object_end(out);
}

static void put_learners(const struct dl_job_status *status, struct dl_json_out *out)
{
    dl_json_array_begin(out, "learners");
    for (uint32_t i = 0; i < status->learner_count; i++) {
        const struct dl_learner_status *learner = &status->learners[i];
        dl_json_object_begin(out, NULL);
        dl_json_put_u64(out, "learner", learner->learner);
        dl_json_put_text(out, "uid", learner->uid);
        dl_json_put_text(out, "pool", learner->pool[0] == 0 ? NULL : learner->pool);
        dl_json_put_text(out, "site", learner->site[0] == 0 ? NULL : learner->site);
        dl_json_put_u64(out, "admission", learner->admission);
        dl_json_put_text(out, "state", dl_learner_link_name(learner->link));
        dl_json_put_u64(out, "step", learner->step);
        dl_json_put_u64(out, "tokens", learner->tokens);
        dl_json_put_double(out, "tokensPerSecond", learner->tokens_per_second);
        dl_json_put_double(out, "stepSeconds", learner->step_seconds);
        dl_json_put_double(out, "loss", learner->loss);
        dl_json_put_u64(out, "behind", learner->behind);
        dl_json_put_double(out, "heardSecondsAgo", learner->heard_seconds_ago);
        dl_json_put_u64(out, "pushesMerged", learner->pushes_merged);
        put_work(learner->tokens_merged, learner->tokens_lost, out);
        put_network(&learner->network, out);
        dl_json_put_double(out, "waitedSeconds", learner->waited_seconds);
        dl_json_put_bool(out, "remote", learner->is_remote);
        dl_json_put_double(out, "download", learner->download);
        if (learner->state_from > 0) {
            dl_json_put_u64(out, "stateFrom", learner->state_from - 1);
        }
        dl_json_put_u64(out, "shards", learner->shards);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

static void put_counters(const struct dl_job_status *status, struct dl_json_out *out)
{
    dl_json_object_begin(out, "verdicts");
    for (int i = 0; i < DL_VERDICT_COUNT; i++) {
        dl_json_put_u64(out, dl_verdict_name((enum dl_verdict)i), status->verdicts[i]);
    }
    dl_json_object_end(out);
    dl_json_put_u64(out, "joins", status->joins);
    dl_json_object_begin(out, "leaves");
    for (int i = 0; i < DL_LEAVE_KINDS; i++) {
        dl_json_put_u64(out, leave_names[i], status->leaves[i]);
    }
    dl_json_object_end(out);
    dl_json_put_u64(out, "refusals", status->refusals);
    dl_json_object_begin(out, "times");
    for (int i = 0; i < DL_TIME_KINDS; i++) {
        dl_json_put_double(out, time_names[i], status->times[i]);
    }
    dl_json_object_end(out);
    dl_json_put_double(out, "graceSeconds", status->grace_seconds);
    dl_json_put_u64(out, "bytesIn", status->bytes_in);
    dl_json_put_u64(out, "bytesOut", status->bytes_out);
    dl_json_put_u64(out, "parameters", status->parameters);
    dl_json_put_u64(out, "residentBytes", status->resident_bytes);
    dl_json_put_double(out, "uptimeSeconds", status->uptime_seconds);
}

void dl_status_put(const struct dl_job_status *status, struct dl_json_out *out)
{
    dl_json_put_text(out, "job", status->job);
    dl_json_put_u64(out, "shards", status->shards);
    dl_json_put_u64(out, "shardsHeard", status->shards_heard);
    dl_json_put_text(out, "phase", dl_status_phase_name(status->phase));
    dl_json_put_text(out, "message", status->message);
    if (status->warning[0] != 0) {
        dl_json_put_text(out, "warning", status->warning);
    }
    if (status->degraded[0] != 0) {
        dl_json_put_text(out, "degraded", status->degraded);
    }
    dl_json_put_u64(out, "round", status->round);
    dl_json_put_u64(out, "step", status->step);
    dl_json_put_u64(out, "tokens", status->tokens);
    put_work(status->tokens_merged, status->tokens_lost, out);
    put_tuning(&status->tuning, out);
    dl_json_put_text(out, "unit", dl_unit_name(status->unit));
    dl_json_put_u64(out, "tokenBudget", status->token_budget);
    dl_json_put_double(out, "loss", status->loss);
    dl_json_put_double(out, "goodput", status->goodput);
    dl_json_put_double(out, "computedSeconds", status->computed_seconds);
    dl_json_put_double(out, "possibleSeconds", status->possible_seconds);
    dl_json_object_begin(out, "waiting");
    dl_json_put_double(out, "others", status->waiting_others);
    dl_json_put_double(out, "merges", status->waiting_merges);
    dl_json_object_end(out);
    dl_json_object_begin(out, "quorum");
    dl_json_put_u64(out, "have", status->quorum_have);
    dl_json_put_u64(out, "need", status->quorum_need);
    dl_json_object_end(out);
    dl_json_put_u64(out, "learnersWanted", status->learners_wanted);
    dl_json_put_u64(out, "connected", status->connected);
    if (status->validation_last.known) {
        dl_json_object_begin(out, "validation");
        put_validation("first", &status->validation_first, out);
        put_validation("last", &status->validation_last, out);
        dl_json_object_end(out);
    }
    if (status->data.known) {
        dl_json_object_begin(out, "data");
        dl_json_put_u64(out, "positions", status->data.positions);
        dl_json_put_u64(out, "counted", status->data.counted);
        if (status->data.span > 0) {
            dl_json_put_u64(out, "span", status->data.span);
        }
        dl_json_put_u64(out, "leased", status->data.leased);
        dl_json_put_u64(out, "queued", status->data.queued);
        dl_json_object_end(out);
    }
    put_learners(status, out);
    dl_json_put_u64(out, "remote", status->remote);
    dl_sites_put(&status->sites, "sites", out);
    dl_json_array_begin(out, "fragments");
    for (uint32_t i = 0; i < status->fragment_count; i++) {
        const struct dl_fragment_status *fragment = &status->fragments[i];
        dl_json_object_begin(out, NULL);
        dl_json_put_u64(out, "fragment", fragment->fragment);
        dl_json_put_u64(out, "version", fragment->version);
        dl_json_put_u64(out, "round", fragment->round);
        dl_json_put_bool(out, "open", fragment->open);
        dl_json_put_u64(out, "have", fragment->have);
        dl_json_put_u64(out, "need", fragment->need);
        dl_json_put_u64(out, "asked", fragment->asked);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
    put_counters(status, out);
    if (status->result != DL_STATUS_RESULT_NONE) {
        dl_json_put_text(out, "result", dl_status_result_name(status->result));
    }
}
