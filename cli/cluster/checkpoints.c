/* Lists and finds the checkpoints of a job in any phase (see checkpoints.h). */
#include "cli/cluster/checkpoints.h"

#include <inttypes.h>
#include <math.h>
#include <string.h>

#include "cli/cluster/download.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/text/time_text.h"
#include "operator/reconcile/claim.h"

struct list {
    struct sy_fetch_metadata found; /* Newest first. */
    uint32_t shards;                /* Those that `volumes` covers. */
};

static void release(struct list *list)
{
    sy_export_free(list->found.list, list->found.list != NULL ? list->found.count : 0);
}
#define AUTO_LIST __attribute__((cleanup(release))) struct list

static bool is_local(const cJSON *item)
{
    return item != NULL && !dl_json_is(item, "state", "bucket");
}

static enum dl_rc take_first_shard(const cJSON *items, struct list *list, struct dl_err *err)
{
    uint32_t count = (uint32_t)cJSON_GetArraySize(items);
    const cJSON *item;
    list->found = (struct sy_fetch_metadata){.list = calloc(count + 1, sizeof *list->found.list), .count = count};
    if (list->found.list == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of checkpoints");
    }
    cJSON_ArrayForEach(item, items)
    {
        struct sy_export_checkpoint *row = &list->found.list[--count];
        *row = (struct sy_export_checkpoint){.wall_ns = (int64_t)dl_json_u64(item, "seconds", 0) * DL_NS_PER_SECOND,
                                             .tokens = dl_json_u64(item, "tokens", 0),
                                             .volumes = is_local(item) ? 1 : 0,
                                             .is_complete = dl_json_is(item, "state", "complete"),
                                             .is_automatic = dl_json_bool(item, "automatic", false),
                                             .is_in_bucket = dl_json_bool(item, "inBucket", false),
                                             .is_good = dl_json_bool(item, "good", false),
                                             .loss = dl_json_double(item, "loss", NAN)};
        snprintf(row->id_text, sizeof row->id_text, "%s", dl_json_text(item, "id", "?"));
        snprintf(row->name, sizeof row->name, "%s", dl_json_text(item, "name", ""));
    }
    list->shards = 1;
    return DL_OK;
}

/* A shard that does not answer says nothing against a checkpoint. */
static void take_shard(struct op_cluster *cluster, uint32_t shard, struct list *list)
{
    DL_AUTO_FREE char *text = NULL;
    DL_AUTO_JSON cJSON *root = NULL;
    struct dl_err err;
    const cJSON *item;
    if (op_cluster_ask(cluster, shard, "checkpoints", &text, &err) != DL_OK ||
        dl_json_parse(text, strlen(text), &root, &err) != DL_OK) {
        fprintf(stderr, "warning: the checkpoints of shard %u are unknown: %s\n", shard, err.text);
        return;
    }
    cJSON_ArrayForEach(item, dl_json_member(root, "checkpoints"))
    {
        for (uint32_t i = 0; i < list->found.count; i++) {
            struct sy_export_checkpoint *row = &list->found.list[i];
            row->volumes |= (uint64_t)(dl_json_is(item, "id", row->id_text) && is_local(item)) << list->shards;
        }
    }
    list->shards++;
}

/* `first` is the page of shard 0. */
static enum dl_rc read_syncers(struct op_cluster *cluster, uint32_t shards, const char *first, struct list *list,
                               struct dl_err *err)
{
    DL_AUTO_JSON cJSON *root = NULL;
    enum dl_rc rc = dl_json_parse(first, strlen(first), &root, err);
    rc = rc == DL_OK ? take_first_shard(dl_json_member(root, "checkpoints"), list, err) : rc;
    for (uint32_t shard = 1; rc == DL_OK && shard < shards; shard++) {
        take_shard(cluster, shard, list);
    }
    return rc;
}

static enum dl_rc read_volumes(struct op_cluster *cluster, uint32_t shards, struct list *list, struct dl_err *err)
{
    list->shards = shards;
    enum dl_rc rc = op_download_list(cluster, shards, &list->found, err);
    if (rc != DL_OK && rc != DL_EINVAL && rc != DL_EDENIED && shards > 1) {
        fprintf(stderr, "warning: only the checkpoints of shard 0 are read: %s\n", err->text);
        list->shards = 1;
        rc = op_download_list(cluster, 1, &list->found, err);
    }
    return rc;
}

static void print_row(const struct sy_export_checkpoint *row, uint32_t shards)
{
    char when[DL_TIME_TEXT_MAX], loss[24] = "-";
    const char *unnamed = row->is_automatic ? "(automatic)" : "-";
    if (!isnan(row->loss)) {
        snprintf(loss, sizeof loss, "%.4f", row->loss);
    }
    printf("%-10s %-20s %-20s %14" PRIu64 " %8s %s\n", row->id_text, row->name[0] != 0 ? row->name : unnamed,
           dl_time_text(row->wall_ns, 0, when), row->tokens, loss, sy_export_state(row, shards));
}

enum dl_rc op_cluster_checkpoints_print(struct op_cluster *cluster, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    AUTO_LIST list = {0};
    DL_AUTO_FREE char *first = NULL;
    if (op_cluster_job(cluster, &job, err) != DL_OK || op_job_require_home(&job, err) != DL_OK) {
        return err->rc;
    }
    enum dl_rc rc = job.is_at_rest ? read_volumes(cluster, job.shards, &list, err)
                                   : op_cluster_ask(cluster, 0, "checkpoints", &first, err);
    rc = rc == DL_OK && first != NULL ? read_syncers(cluster, job.shards, first, &list, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    printf("%-10s %-20s %-20s %14s %8s %s\n", "ID", "NAME", "TIME", "TOKENS", "VAL-LOSS", "STATE");
    for (uint32_t i = list.found.count; i-- > 0;) {
        print_row(&list.found.list[i], list.shards);
    }
    return DL_OK;
}

/* Refuses what shard 0 alone can tell: a name that it lacks, or has twice. */
static enum dl_rc check_name(const char *first, const char *wanted, const struct list *list, struct dl_err *err)
{
    char id[OP_CHECKPOINT_ID_BYTES];
    enum dl_rc rc = op_checkpoint_find(first, wanted, id, err);
    if (rc != DL_ENOTFOUND) {
        return rc;
    }
    return strcmp(wanted, "good") == 0 && list->found.count > 0
               ? DL_OK
               : dl_err_set(err, rc,
                            "the job has no checkpoint '%.64s': see `diloco checkpoint ddj/JOB --list`. After a "
                            "failover, earlier checkpoints are only in the bucket or on the old claim",
                            wanted);
}

enum dl_rc op_cluster_checkpoint_find(struct op_cluster *cluster, const char *wanted, char id[OP_CHECKPOINT_ID_BYTES],
                                      struct dl_err *err)
{
    DL_AUTO_FREE char *first = NULL;
    OP_AUTO_JOB job = {0};
    AUTO_LIST list = {0};
    id[0] = 0;
    if (op_cluster_job(cluster, &job, err) != DL_OK) {
        return DL_OK;
    }
    if (op_cluster_ask(cluster, 0, "checkpoints", &first, err) == DL_OK) {
        if (read_syncers(cluster, job.shards, first, &list, err) != DL_OK ||
            check_name(first, wanted, &list, err) != DL_OK) {
            return err->rc;
        }
    } else if (!job.is_at_rest || read_volumes(cluster, job.shards, &list, err) != DL_OK) {
        return job.is_at_rest && err->rc == DL_ENOTFOUND ? err->rc : DL_OK;
    }
    struct sy_export_checkpoint chosen = {0};
    bool is_clock = wanted[0] == 'v' && wanted[1 + strspn(wanted + 1, "0123456789.")] == 0;
    enum dl_rc rc = sy_export_choose(list.found.list, list.found.count, list.shards, wanted, true, &chosen, err);
    snprintf(id, OP_CHECKPOINT_ID_BYTES, "%.*s", OP_CHECKPOINT_ID_BYTES - 1, chosen.id_text);
    if (rc == DL_OK || (first != NULL && strcmp(wanted, "good") != 0) || (!list.found.lacks_bucket && !is_clock)) {
        return rc;
    }
    /* Only the export server knows vector clocks, and why no volume has a good checkpoint. */
    struct sy_fetch_metadata found = {.wants_list = false};
    rc = op_download_metadata(cluster, wanted, &found, err);
    snprintf(id, OP_CHECKPOINT_ID_BYTES, "%s", found.checkpoint);
    return rc == DL_ENOTFOUND ? rc : DL_OK;
}

void op_cluster_checkpoint_warn(struct op_cluster *cluster, const char *job, uint32_t shard)
{
    char name[OP_CHILD_NAME_MAX];
    struct dl_err ignored;
    DL_AUTO_JSON cJSON *set = NULL;
    op_owned_name(OP_OWNED_SET, job, "", name);
    if (op_cluster_get(cluster, &op_res_stateful_sets, name, &set, &ignored) == DL_OK &&
        op_term_is_trial(op_term_of_set(set, shard))) {
        fprintf(stderr,
                "warning: shard %u is in a failover. If it changes volumes, this checkpoint stays behind; take another "
                "one when the failover is over\n",
                shard);
    }
}
