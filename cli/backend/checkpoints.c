/* Has all shards of a target create or remove a checkpoint (see checkpoints.h). */
#include "cli/backend/checkpoints.h"

#include <string.h>

#include "common/clock.h"
#include "common/mem.h"

#define WAIT_SECONDS 60 /* For a checkpoint to be durable in every shard. */
#define POLL_NS (50 * DL_NS_PER_MS)
#define UPLOAD_SECONDS 3600

static const cJSON *find(const cJSON *root, const char *id)
{
    const cJSON *one;
    cJSON_ArrayForEach(one, cJSON_GetObjectItem(root, "checkpoints"))
    {
        if (strcmp(dl_json_text(one, "id", ""), id) == 0) {
            return one;
        }
    }
    return NULL;
}

/* Whether the shard has it durable; DL_EINVAL: it has given it up. */
static enum dl_rc look(struct op_target *target, uint32_t shard, const char *id, bool *is_saved, bool *is_complete,
                       struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = target->ops->ask(target, shard, "checkpoints", false, &text, err);
    if (rc != DL_OK) {
        return rc;
    }
    cJSON *root = cJSON_Parse(text);
    const char *state = dl_json_text(find(root, id), "state", NULL);
    *is_saved = *is_saved && state != NULL && strcmp(state, "saving") != 0;
    *is_complete = *is_complete && state != NULL && strcmp(state, "complete") == 0;
    rc = state != NULL ? DL_OK
                       : dl_err_set(err, DL_EINVAL, "shard %u did not keep checkpoint %s; its log says why", shard, id);
    cJSON_Delete(root);
    return rc;
}

/* Durable everywhere; with its learners when they answer soon. */
static enum dl_rc await(struct op_target *target, uint32_t shards, const char *id, struct dl_err *err)
{
    int64_t begin_ns = dl_now_ns();
    for (;;) {
        bool is_saved = true, is_complete = true;
        enum dl_rc rc = DL_OK;
        for (uint32_t s = 0; rc == DL_OK && s < shards; s++) {
            rc = look(target, s, id, &is_saved, &is_complete, err);
        }
        int64_t waited_ns = dl_now_ns() - begin_ns;
        if (rc != DL_OK || is_complete || (is_saved && waited_ns >= WAIT_SECONDS / 6 * DL_NS_PER_SECOND)) {
            return rc;
        }
        if (waited_ns >= WAIT_SECONDS * DL_NS_PER_SECOND) {
            return dl_err_set(err, DL_ETIMEOUT, "checkpoint %s is not durable after %d s: see the syncers' logs", id,
                              WAIT_SECONDS);
        }
        nanosleep(&(struct timespec){.tv_nsec = POLL_NS}, NULL);
    }
}

/* A checkpoint also counts as uploaded if the uploads have skipped it. */
static void report_upload(const char *id, const char *newest, bool is_in_bucket)
{
    if (is_in_bucket || strcmp(id, newest) == 0) {
        puts("uploaded to the bucket");
    } else {
        printf("the later checkpoint %s was uploaded to the bucket, which may lack %s\n", newest, id);
    }
}

enum dl_rc op_target_await_upload(struct op_target *target, const char *id, struct dl_err *err)
{
    enum dl_rc rc = DL_AGAIN;
    for (int seconds = 0; rc == DL_AGAIN && seconds < UPLOAD_SECONDS; seconds++) {
        DL_AUTO_FREE char *text = NULL;
        sleep(seconds > 0 ? 1 : 0);
        rc = target->ops->ask(target, 0, "checkpoints", false, &text, err);
        cJSON *root = rc == DL_OK ? cJSON_Parse(text) : NULL;
        const char *error = dl_json_text(root, "uploadError", NULL);
        if (error != NULL && dl_json_bool(find(root, id), "uploaded", false)) {
            report_upload(id, dl_json_text(root, "newestUploaded", id),
                          dl_json_bool(find(root, id), "inBucket", false));
        } else if (error != NULL) {
            rc = error[0] == 0 ? DL_AGAIN : dl_err_set(err, DL_EIO, "the upload failed and is retried: %s", error);
        }
        cJSON_Delete(root);
    }
    return rc == DL_AGAIN ? dl_err_set(err, DL_ETIMEOUT, "the upload is still running after %d s", UPLOAD_SECONDS) : rc;
}

/* Shard 0 assigns the id and checks the name. */
enum dl_rc op_target_make_checkpoint(struct op_target *target, const char *name, char id[OP_CHECKPOINT_ID_BYTES],
                                     struct dl_err *err)
{
    DL_AUTO_FREE char *answer = NULL;
    uint32_t shards = 0;
    enum dl_rc rc = target->ops->shards(target, &shards, err);
    rc = rc == DL_OK ? target->ops->command(target, 0, "checkpoint", "", name, &answer, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    snprintf(id, OP_CHECKPOINT_ID_BYTES, "%.*s", (int)strcspn(answer, "\r\n"), answer);
    for (uint32_t s = 1; rc == DL_OK && s < shards; s++) {
        DL_AUTO_FREE char *ignored = NULL;
        rc = target->ops->command(target, s, "checkpoint", id, "", &ignored,
                                  err); /* It may have heard from a learner already. */
    }
    return rc == DL_OK ? await(target, shards, id, err) : rc;
}

enum dl_rc op_target_drop_checkpoint(struct op_target *target, const char *wanted, struct dl_err *err)
{
    char id[OP_CHECKPOINT_ID_BYTES];
    DL_AUTO_FREE char *text = NULL;
    uint32_t shards = 0;
    enum dl_rc rc = target->ops->shards(target, &shards, err);
    rc = rc == DL_OK ? target->ops->ask(target, 0, "checkpoints", false, &text, err) : rc;
    rc = rc == DL_OK ? op_checkpoint_find(text, wanted, id, err) : rc;
    for (uint32_t s = 0; rc == DL_OK && s < shards; s++) {
        DL_AUTO_FREE char *listed = NULL, *ignored = NULL;
        rc = target->ops->ask(target, s, "checkpoints", false, &listed, err);
        DL_AUTO_JSON cJSON *root = rc == DL_OK ? cJSON_Parse(listed) : NULL;
        if (find(root, id) != NULL) { /* A shard may have lost it in a failover. */
            rc = target->ops->command(target, s, "unpin", id, "", &ignored, err);
        }
    }
    return rc;
}
