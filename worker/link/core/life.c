/* Creates and frees a link. state.h lists the modules that work on it in between. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "worker/link/core/bookmarks.h"
#include "worker/link/core/state.h"

static enum dl_rc config_check(const struct wk_link_config *config, struct dl_err *err)
{
    if (config->shards < 1 || config->shards > DL_SPEC_SHARDS_MAX) {
        return dl_err_set(err, DL_EINVAL, "join: %u endpoints, 1 to %d are possible", config->shards,
                          DL_SPEC_SHARDS_MAX);
    }
    if (config->learner < -1 || config->learner >= DL_SPEC_LEARNERS_MAX) {
        return dl_err_set(err, DL_EINVAL, "join: learner id %d, -1 (any) to %d are possible", config->learner,
                          DL_SPEC_LEARNERS_MAX - 1);
    }
    size_t uid = strlen(config->uid), job = strlen(config->job);
    if (uid == 0 || uid >= DL_WIRE_UID_MAX || job == 0 || job >= DL_SPEC_NAME_MAX) {
        return dl_err_set(err, DL_EINVAL, "join: job name and uid must have 1 to %d characters", DL_WIRE_UID_MAX - 1);
    }
    return DL_OK;
}

enum dl_rc wk_link_new(const struct wk_link_config *config, struct wk_link **out, struct dl_err *err)
{
    enum dl_rc rc = config_check(config, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct dl_layout *whole = NULL; /* Any layout at all checks names and shapes. */
    rc = dl_layout_new(config->tensors, config->tensor_count, 1, DL_LAYOUT_BALANCED, &whole, err);
    if (rc != DL_OK) {
        dl_err_wrap(err, "join");
        return rc;
    }
    dl_layout_free(whole);
    struct wk_link *link = calloc(1, sizeof *link);
    if (link == NULL) {
        return dl_err_set(err, DL_ENOMEM, "join: no memory for the link's state");
    }
    link->identity.role = config->role;
    link->terms.learner = config->learner;
    link->identity.nonce = config->nonce;
    link->identity.incarnation = config->incarnation;
    link->identity.data_revision = config->data_revision;
    link->identity.absent_ms = config->absent_ms;
    link->ending.begun_ns = -1;
    memcpy(link->identity.uid, config->uid, strlen(config->uid) + 1);
    memcpy(link->identity.job, config->job, strlen(config->job) + 1);
    snprintf(link->identity.trainer, sizeof link->identity.trainer, "%s",
             config->trainer == NULL ? "" : config->trainer);
    snprintf(link->identity.pool, sizeof link->identity.pool, "%s", config->pool == NULL ? "" : config->pool);
    snprintf(link->identity.site, sizeof link->identity.site, "%s", config->site == NULL ? "" : config->site);
    snprintf(link->identity.data, sizeof link->identity.data, "%s", config->data == NULL ? "" : config->data);
    link->tape.first = 1;
    link->tape.owner_count = 1;
    link->tape.owners[0].nonce = config->nonce;
    memcpy(link->tape.owners[0].uid, link->identity.uid, sizeof link->identity.uid);
    link->shards = config->shards;
    link->data.batch = config->role == DL_ROLE_LEARNER ? config->batch : 0;
    link->data.wait_until_ns = -1;
    link->boundary.loss = link->job.loss = link->job.validation_loss = NAN;
    link->identity.is_sharded = config->is_sharded;
    link->identity.lacks = config->lacks;
    link->identity.keep_missed = config->keep_missed && config->role == DL_ROLE_LEARNER;
    link->recover.state = config->recover && config->role == DL_ROLE_LEARNER ? WK_RECOVER_ASKING : WK_RECOVER_OFF;
    link->recover.since_ns = link->recover.welcomed_ns = INT64_MAX;
    link->boundary.left_ns = link->waits.waiting_ns = -1;
    dl_rng_init(&link->contact.rng, config->nonce, dl_rng_stream("backoff", 0, 0));
    for (uint32_t i = 0; i < link->shards; i++) {
        link->conns[i].heartbeat_ms = WK_DEFAULT_HEARTBEAT_MS;
        link->conns[i].timeout_ms = WK_DEFAULT_TIMEOUT_MS;
        link->conns[i].lost_ns = INT64_MIN;
    }
    size_t tensors_bytes = 0;
    rc = dl_tensors_encode(config->tensors, config->tensor_count, &link->identity.tensors_wire, &tensors_bytes, err);
    rc = rc == DL_OK ? dl_tensors_describe(&link->identity.tensors_wire, &tensors_bytes, config->description, err) : rc;
    if (rc == DL_OK && tensors_bytes + DL_WIRE_CONTROL_PAYLOAD_MAX > DL_WIRE_HELLO_PAYLOAD_MAX) {
        rc = dl_err_set(err, DL_EINVAL, "join: the table of %u tensors takes %zu bytes, too many for one message",
                        config->tensor_count, tensors_bytes);
    }
    link->identity.tensors_bytes = (uint32_t)tensors_bytes;
    link->identity.tensors = rc == DL_OK ? malloc(config->tensor_count * sizeof *link->identity.tensors) : NULL;
    if (rc == DL_OK && link->identity.tensors == NULL) {
        rc = dl_err_set(err, DL_ENOMEM, "join: no memory for the table of %u tensors", config->tensor_count);
    }
    if (rc != DL_OK) {
        wk_link_free(link);
        return rc;
    }
    memcpy(link->identity.tensors, config->tensors, config->tensor_count * sizeof *link->identity.tensors);
    link->identity.tensor_count = config->tensor_count;
    link->tape.records = malloc(WK_TAPE_MAX * sizeof *link->tape.records); /* Each is written before it is read. */
    if (link->tape.records == NULL) {
        wk_link_free(link);
        return dl_err_set(err, DL_ENOMEM, "join: no memory for %d entries of the tape", WK_TAPE_MAX);
    }
    *out = link;
    return DL_OK;
}

void wk_link_free(struct wk_link *link)
{
    if (link != NULL) {
        for (uint32_t i = 0; i < link->shards; i++) {
            dl_buf_release(&link->failover[i].record);
            dl_buf_release(&link->failover[i].arriving);
        }
        wk_bookmarks_release(link);
        dl_layout_free(link->terms.layout);
        free(link->identity.tensors_wire);
        free(link->identity.tensors);
        free(link->tape.records);
        free(link);
    }
}
