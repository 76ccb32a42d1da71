/* wk_link, WELCOME: the layout, the settings to obey, and what the syncer holds. */
#include "worker/link/core/welcome.h"

#include <string.h>

#include "common/mem.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/ending.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/job.h"
#include "worker/link/core/lease.h"
#include "worker/link/core/notes.h"
#include "worker/link/core/recover_internal.h"
#include "worker/link/core/tape.h"
#include "worker/link/core/waits.h"

static const char *layout_name(unsigned kind)
{
    static const char *const names[] = {"balanced", "strided", "layer", "tensor"};
    return kind < DL_COUNT_OF(names) ? names[kind] : "unknown";
}

/* False: the link has ended. */
static bool take_layout(struct wk_link *link, uint32_t shard, const struct dl_wire_welcome *welcome)
{
    if (welcome->shards != link->shards || welcome->shard != shard) {
        wk_end(link, WK_END_REFUSED,
               "endpoint %u of %u turned out to be shard %u of %u: list every shard's endpoint once, in their order",
               shard, link->shards, welcome->shard, welcome->shards);
        return false;
    }
    bool first = link->terms.layout == NULL;
    if (first) {
        struct dl_err err;
        enum dl_rc rc = dl_layout_new(link->identity.tensors, link->identity.tensor_count, welcome->fragments_total,
                                      (enum dl_layout_kind)welcome->layout, &link->terms.layout, &err);
        if (rc != DL_OK) {
            link->terms.layout = NULL;
            wk_end(link, WK_END_REFUSED, "cut the tensors into the job's %u fragments: %.400s",
                   welcome->fragments_total, err.text);
            return false;
        }
    }
    if (link->terms.layout->hash != welcome->layout_hash ||
        link->terms.layout->fragment_count != welcome->fragments_total) {
        wk_end(link, WK_END_REFUSED,
               "layouts differ: the job's is %016llx (%u fragments, %s), that of this learner's %u tensors %016llx (%u "
               "fragments): register the same tensors in the same order as the job's other learners",
               (unsigned long long)welcome->layout_hash, welcome->fragments_total, layout_name(welcome->layout),
               link->identity.tensor_count, (unsigned long long)link->terms.layout->hash,
               link->terms.layout->fragment_count);
        if (first) {
            dl_layout_free(link->terms.layout);
            link->terms.layout = NULL;
        }
        return false;
    }
    return true;
}

static void take_settings(struct wk_link *link, const struct dl_wire_welcome *welcome)
{
    link->terms.compression = (enum dl_codec)welcome->compression;
    link->terms.broadcast = (enum dl_codec)welcome->broadcast_compression;
    link->terms.apply = (enum dl_apply_mode)welcome->apply;
    link->terms.alpha = welcome->apply_alpha;
    link->terms.token_budget = welcome->token_budget;
    link->terms.learners = welcome->learners;
    link->terms.step_tokens = welcome->step_tokens;
    link->terms.run = welcome->shard == 0 ? welcome->run : link->terms.run;
    memcpy(link->terms.serve_key, welcome->serve_key, sizeof link->terms.serve_key);
    if (welcome->data_before[0] != 0) { /* Shard 0's to say. */
        memcpy(link->terms.data_before, welcome->data_before, sizeof link->terms.data_before);
    }
    if (welcome->settings[0] != 0 && strcmp(link->terms.settings, welcome->settings) != 0) {
        link->terms.settings_changes += link->terms.settings[0] != 0 ? 1 : 0;
        memcpy(link->terms.settings, welcome->settings, sizeof link->terms.settings);
    }
    wk_job_on_main(link, welcome->shard, welcome->main);
    wk_waits_expect_pull(link, welcome->shard,
                         link->identity.role == DL_ROLE_LEARNER ? welcome->pull_within_steps : DL_UNBOUNDED,
                         welcome->wait_ms);
}

const char *wk_link_setting(const struct wk_link *link, const char *path, size_t *length)
{
    if (path == NULL) {
        *length = strlen(link->terms.settings);
        return *length > 0 ? link->terms.settings : NULL;
    }
    size_t key = strlen(path);
    for (const char *word = link->terms.settings; *word != 0; word += strspn(word, " ")) {
        size_t size = strcspn(word, " ");
        if (size > key && strncmp(word, path, key) == 0 && word[key] == '=') {
            *length = size - key - 1;
            return word + key + 1;
        }
        word += size;
    }
    return NULL;
}

void wk_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_welcome *welcome)
{
    if (!take_layout(link, shard, welcome)) {
        return;
    }
    for (uint32_t i = 0; i < welcome->fragment_count; i++) {
        uint32_t p = welcome->fragments[i].fragment;
        if (p >= wk_fragment_count(link) || wk_shard_of(link, p) != shard) {
            wk_close(link, shard, "protocol error: WELCOME names fragment %u of another shard", p);
            return;
        }
    }
    if (link->identity.role == DL_ROLE_LEARNER && link->terms.learner != (int32_t)welcome->learner) {
        wk_note(link, link->terms.welcomed ? 2 : 1, "shard %u gave learner id %u", shard, welcome->learner);
        link->terms.learner = (int32_t)welcome->learner;
    }
    link->terms.welcomed = true;
    if (wk_fragments_forget_newer(link, welcome)) {
        wk_note(link, 2, "shard %u holds older versions than it had told before: taking its state again epoch=%llu",
                shard, (unsigned long long)welcome->epoch);
    }
    wk_note(link, 1, "joined shard %u as learner=%u admission=%llu epoch=%llu fragments=%u", shard, welcome->learner,
            (unsigned long long)welcome->admission, (unsigned long long)welcome->epoch, welcome->fragment_count);
    take_settings(link, welcome);
    wk_tape_welcomed(link, shard, welcome->tape_acked);
    wk_conn_on_welcome(link, now_ns, shard, welcome);
    if (shard == 0) {
        wk_lease_welcomed(link);
    }
    wk_conn_set_meta_due(link, shard, link->boundary.joined && wk_recover_is_over(link));
    wk_recover_on_welcome(link, now_ns, shard);
}
