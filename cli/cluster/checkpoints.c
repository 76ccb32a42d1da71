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

static void print_heading(void)
{
    printf("%-10s %-20s %-20s %14s %8s\n", "ID", "NAME", "TIME", "TOKENS", "LOSS");
}

static void print_row(const struct sy_export_checkpoint *row)
{
    char when[DL_TIME_TEXT_MAX], loss[24] = "-";
    const char *unnamed = row->is_automatic ? "(automatic)" : "-";
    if (!isnan(row->loss)) {
        snprintf(loss, sizeof loss, "%.4f", row->loss);
    }
    printf("%-10s %-20s %-20s %14" PRIu64 " %8s\n", row->id_text, row->name[0] != 0 ? row->name : unnamed,
           dl_time_text(row->wall_ns, 0, when), row->tokens, loss);
}

static enum dl_rc print_from_syncer(struct op_cluster *cluster, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    DL_AUTO_JSON cJSON *root = NULL;
    const cJSON *item;
    enum dl_rc rc = op_cluster_ask(cluster, 0, "checkpoints", &text, err);
    rc = rc == DL_OK ? dl_json_parse(text, strlen(text), &root, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    print_heading();
    cJSON_ArrayForEach(item, dl_json_member(root, "checkpoints"))
    {
        struct sy_export_checkpoint row = {.wall_ns = (int64_t)dl_json_u64(item, "seconds", 0) * DL_NS_PER_SECOND,
                                           .tokens = dl_json_u64(item, "tokens", 0),
                                           .is_automatic = dl_json_bool(item, "automatic", false),
                                           .loss = dl_json_double(item, "loss", NAN)};
        snprintf(row.id_text, sizeof row.id_text, "%s", dl_json_text(item, "id", "?"));
        snprintf(row.name, sizeof row.name, "%s", dl_json_text(item, "name", ""));
        print_row(&row);
    }
    return DL_OK;
}

static enum dl_rc print_from_volume(struct op_cluster *cluster, struct dl_err *err)
{
    struct sy_fetch_metadata found = {.wants_list = true};
    enum dl_rc rc = op_download_metadata(cluster, NULL, &found, err);
    if (rc != DL_OK) {
        return rc;
    }
    print_heading();
    for (uint32_t i = found.count; i-- > 0;) { /* Oldest first, as a syncer lists them. */
        print_row(&found.list[i]);
    }
    sy_export_free(found.list, found.count);
    return DL_OK;
}

enum dl_rc op_cluster_checkpoints_print(struct op_cluster *cluster, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    if (op_cluster_job(cluster, &job, err) != DL_OK || op_job_require_home(&job, err) != DL_OK) {
        return err->rc;
    }
    return job.is_at_rest ? print_from_volume(cluster, err) : print_from_syncer(cluster, err);
}

enum dl_rc op_cluster_checkpoint_find(struct op_cluster *cluster, const char *wanted, char id[OP_CHECKPOINT_ID_BYTES],
                                      struct dl_err *err)
{
    DL_AUTO_FREE char *list = NULL;
    OP_AUTO_JOB job = {0};
    id[0] = 0;
    if (op_cluster_ask(cluster, 0, "checkpoints", &list, err) == DL_OK) {
        enum dl_rc rc = op_checkpoint_find(list, wanted, id, err);
        DL_AUTO_JSON cJSON *root = cJSON_Parse(list);
        if (rc != DL_ENOTFOUND) {
            return rc;
        }
        if (strcmp(wanted, "good") != 0 || cJSON_GetArraySize(dl_json_member(root, "checkpoints")) == 0) {
            return dl_err_set(err, rc, "the job has no checkpoint '%.64s': see `diloco checkpoint ddj/JOB --list`",
                              wanted);
        }
    } else if (op_cluster_job(cluster, &job, err) != DL_OK || !job.is_at_rest) {
        return DL_OK;
    }
    /* The export server decides what is good, with the code that exports and rollbacks use. */
    struct sy_fetch_metadata found = {.wants_list = false};
    enum dl_rc rc = op_download_metadata(cluster, wanted, &found, err);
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
