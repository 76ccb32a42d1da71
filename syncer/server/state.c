/* What a syncer starts from: opens the state folder, makes the core and the pipeline, and restores layout, fragments,
 * counters and ledger. Without saved state learners bring the layout (layout.c). */
#include "syncer/server/state.h"

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/env.h"
#include "common/lineage.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/machine.h"
#include "common/tensor/codec.h"
#include "syncer/core/members/admission.h"
#include "syncer/merge/pool.h"
#include "syncer/server/access.h"
#include "syncer/server/admission.h"
#include "syncer/server/audit.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/conn.h"
#include "syncer/server/fragments.h"
#include "syncer/server/health.h"
#include "syncer/server/history.h"
#include "syncer/server/incoming.h"
#include "syncer/server/layout.h"
#include "syncer/server/pages.h"
#include "syncer/server/quantize.h"
#include "syncer/server/replicate.h"
#include "syncer/server/sites.h"
#include "syncer/server/takeover.h"
#include "syncer/server/totals.h"

#define FIRST_STATE_NS (10 * DL_NS_PER_SECOND)

static enum dl_rc restore_layout(struct sy_server *server, struct dl_err *err)
{
    struct sy_store_layout kept;
    if (sy_store_get_layout(server->store, &kept) != DL_OK) {
        return DL_OK;
    }
    struct dl_layout *layout = NULL;
    enum dl_rc rc = sy_server_build_layout(server, kept.tensors, kept.tensors_bytes, kept.fragments, &layout, err);
    if (rc != DL_OK) {
        return dl_err_wrap(err, "state folder %s", server->options->state_dir);
    }
    assert(layout != NULL);
    if (layout->hash != kept.hash) {
        dl_layout_free(layout);
        return dl_err_set(err, DL_EINVAL, "state folder %s: this program cuts the same tensors into other fragments",
                          server->options->state_dir);
    }
    if (sy_server_check_memory(server, layout, err) != DL_OK) {
        dl_warn("%s", err->text); /* The state has fitted before, so it gets its chance. */
    }
    return sy_server_use_layout(server, layout, err);
}

static enum dl_rc restore_fragments(struct sy_server *server, struct dl_err *err)
{
    uint32_t restored = 0;
    for (uint32_t i = 0; server->fragments->layout != NULL && i < server->fragments->count; i++) {
        char damage[DL_ERR_TEXT_MAX] = "";
        struct sy_frames *frames = NULL;
        sy_health_restoring(server, i);
        enum dl_rc rc = sy_pipeline_restore(server->pipeline, i, &frames, damage, err);
        if (rc == DL_ENOTFOUND) {
            continue;
        }
        if (rc != DL_OK) {
            return rc;
        }
        if (damage[0] != '\0') {
            dl_error("a stored version is damaged; going on from the one before it, under a new number fragment=%u "
                     "version=%" PRIu64 " damage=\"%s\"",
                     frames->fragment, frames->version, damage);
        }
        server->fragments->held[i].frames = frames;
        sy_core_restore_fragment(server->core, frames->fragment, frames->version, frames->round);
        restored++;
    }
    enum dl_rc rc = sy_server_restore_totals(server, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct sy_store_totals totals;
    sy_store_get_totals(server->store, &totals);
    dl_info("state restored dir=%s epoch=%" PRIu64 " fragments=%u round=%" PRIu64 " tokens=%" PRIu64,
            server->options->state_dir, server->epoch, restored, totals.rounds_merged, totals.tokens);
    return DL_OK;
}

/* Restores what the core had learnt about pushes and learners, so that it judges as if there had been no restart. */
static enum dl_rc restore_guard(struct sy_server *server, struct dl_err *err)
{
    DL_AUTO_FREE uint8_t *state = malloc(SY_GUARD_BYTES_MAX);
    if (state == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory");
    }
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; i <= server->fragments->count; i++) {
        uint32_t part = i < server->fragments->count ? server->fragments->held[i].fragment : SY_GUARD_LEARNERS;
        size_t size = SY_GUARD_BYTES_MAX;
        rc = sy_store_get_guard(server->store, part, state, &size, err);
        if (rc == DL_OK && !sy_core_restore_guard(server->core, part, state, size)) {
            dl_warn("what pushes were like is learnt anew fragment=%d", i < server->fragments->count ? (int)part : -1);
        }
        if (rc != DL_OK && rc != DL_ENOTFOUND) {
            return rc;
        }
    }
    return DL_OK;
}

static enum dl_rc restore_ledger(struct sy_server *server, struct dl_err *err)
{
    struct sy_ledger_state state;
    if (server->options->shard != 0) {
        return DL_OK;
    }
    enum dl_rc rc = sy_server_restore_data(server, err);
    if (rc == DL_OK) {
        rc = sy_store_read_ledger(server->store, server->members_max, &state, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    state.data_first = server->admission->data.first;
    rc = sy_core_restore_ledger(server->core, &state, err);
    if (rc == DL_OK && state.positions > 0) {
        dl_info("data restored positions=%" PRIu64 " counted=%" PRIu64 " leases=%u returned_ranges=%u", state.positions,
                state.counted, state.lease_count, state.range_count);
    }
    free(state.leases);
    free(state.ranges);
    return rc;
}

static enum dl_rc open_store(struct sy_server *server, struct dl_err *err)
{
    const struct sy_server_options *options = server->options;
    if (options->state_dir == NULL || options->state_dir[0] == '\0') {
        /* No epoch is stored that could be counted on. The clock serves as well, since learners only need to tell one
         * process from the next. */
        server->epoch = (uint64_t)(dl_wall_ns() / DL_NS_PER_MS);
        if (!server->is_electing) {
            dl_warn("no state folder: versions are kept in memory only, and a restart begins the job anew");
        }
        return DL_OK;
    }
    DL_AUTO_FREE char *spec = NULL;
    enum dl_rc rc = dl_spec_to_tape_json(server->spec, &spec, err);
    if (rc != DL_OK) {
        return rc;
    }
    const struct sy_store_options store = {
        .dir = options->state_dir,
        .job = server->spec->name,
        .shard = options->shard,
        .spec = spec,
        .window_bytes = server->spec->syncer.keep_pushes ? 0 : SY_STORE_WINDOW_BYTES,
        .warmup_steps = dl_warmup_steps(server->spec),
        .step_tokens = dl_step_tokens(&server->spec->training, server->spec->learners.replicas)};
    rc = sy_store_open(&store, &server->store, err);
    if (rc == DL_OK) {
        server->epoch = sy_store_epoch(server->store);
    }
    return rc;
}

/* Reads what the job's past decides. */
static enum dl_rc read_lineage(struct sy_server *server, struct sy_core_config *config, struct dl_err *err)
{
    struct dl_tape_db tape;
    enum dl_rc rc = dl_tape_db_open(&tape, server->options->state_dir, err);
    rc = rc == DL_OK ? dl_lineage_run(&tape, &server->run, err) : rc;
    rc = rc == DL_OK ? dl_lineage_was_rolled_back(&tape, &config->was_rolled_back, err) : rc;
    dl_tape_db_close(&tape);
    return rc;
}

static enum dl_rc open_tables(struct sy_server *server, struct dl_err *err)
{
    server->members_max = sy_core_members(server->core);
    server->buffers = sy_buffers_new();
    bool is_open =
        server->buffers != NULL && sy_fragments_open(server) && sy_conns_open(server) && sy_totals_open(server);
    return is_open ? DL_OK : dl_err_set(err, DL_ENOMEM, "starting: no memory");
}

enum dl_rc sy_server_open_state(struct sy_server *server, struct dl_err *err)
{
    const struct sy_server_options *options = server->options;
    if (options->shard >= server->spec->syncer.shards) {
        return dl_err_set(err, DL_EINVAL, "--shard %u: the job has syncer.shards %u, so 0 to %u", options->shard,
                          server->spec->syncer.shards, server->spec->syncer.shards - 1);
    }
    if (options->shard >= server->spec->sync.fragments) {
        return dl_err_set(err, DL_EINVAL, "--shard %u: the job's %u fragments leave it none; use fewer shards",
                          options->shard, server->spec->sync.fragments);
    }
    struct sy_core_config config = {.spec = server->spec, .shard = options->shard, .first_state_ns = FIRST_STATE_NS};
    enum dl_rc rc = open_store(server, err);
    rc = rc == DL_OK && server->store != NULL ? read_lineage(server, &config, err) : rc;
    if (rc == DL_OK) {
        config.epoch = server->epoch;
        config.term = options->term;
        config.site = secure_getenv(DL_ENV_SITE);
        sy_takeover_configure(server, &config);
        ssize_t got = getrandom(&config.seed, sizeof config.seed, 0);
        assert(got == (ssize_t)sizeof config.seed);
        rc = sy_core_new(&config, &server->core, err);
    }
    if (rc == DL_OK && server->store != NULL) {
        sy_core_restore_warmup(server->core, sy_store_warmup_steps(server->store));
        sy_core_restore_step_tokens(server->core, sy_store_step_tokens(server->store));
    }
    if (rc == DL_OK) {
        rc = open_tables(server, err);
    }
    if (rc == DL_OK) {
        const struct sy_pipeline_options pipeline = {.spec = server->spec,
                                                     .shard = options->shard,
                                                     .fragment_count = server->fragments->count,
                                                     .threads = DL_MIN(sy_server_threads(options), SY_POOL_THREADS_MAX),
                                                     .store = server->store,
                                                     .buffers = server->buffers};
        rc = sy_pipeline_new(&pipeline, &server->pipeline, err);
    }
    if (rc == DL_OK) {
        rc = sy_checkpoints_open(server, err);
    }
    if (rc == DL_OK && server->store != NULL) {
        rc = restore_layout(server, err);
        rc = rc == DL_OK ? restore_fragments(server, err) : rc;
        rc = rc == DL_OK ? restore_guard(server, err) : rc;
        rc = rc == DL_OK ? restore_ledger(server, err) : rc;
        rc = rc == DL_OK ? sy_access_restore(server, err) : rc;
        sy_core_restore_admission(server->core, server->fragments->layout != NULL ? server->fragments->layout->hash : 0,
                                  server->admission->data.identity);
    }
    if (rc == DL_OK) {
        sy_core_measure_warmup(server->core);
    }
    rc = rc == DL_OK ? sy_sites_open(server, err) : rc;
    rc = rc == DL_OK ? sy_auditor_open(server, err) : rc;
    rc = rc == DL_OK ? sy_past_open(server, err) : rc;
    rc = rc == DL_OK ? sy_replicate_open(server, err) : rc;
    return rc;
}

void sy_server_close_state(struct sy_server *server)
{
    for (uint32_t i = 0; server->fragments->held != NULL && i < server->fragments->count; i++) {
        while (server->fragments->held[i].pushes != NULL) {
            sy_incoming_drop(server, server->fragments->held[i].pushes);
        }
        sy_deltas_keep(&server->fragments->held[i], 0);
        sy_frames_drop(server->fragments->held[i].frames);
        sy_frames_drop(server->fragments->held[i].held);
    }
    sy_replicate_close(server);
    sy_past_close(server);
    sy_auditor_close(server);
    sy_sites_close(server);
    sy_checkpoints_close(server);
    sy_buffers_free(server->buffers);
    sy_store_close(server->store);
    sy_core_free(server->core);
    sy_fragments_close(server);
    sy_conns_close(server);
    sy_totals_close(server);
    sy_pages_close(server);
}
