/* Feeds the job's losses to the rule that says which checkpoints are good (syncer/store/good.h), and passes its
 * verdicts on to the store and the core. */
#include <math.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "syncer/server/checkpoint_state.h"
#include "syncer/server/fragments.h"
#include "syncer/server/totals.h"

static struct sy_training training_of(const struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_core_totals totals;
    sy_core_get_totals(server->core, &totals);
    return (struct sy_training){.now_ns = server->now_ns,
                                .tokens = view->tokens_held,
                                .good_tokens = view->good_tokens,
                                .revision = server->spec->training.data.revision,
                                .is_spoiled = view->is_spoiled,
                                .is_warned = sy_core_is_degraded(view, DL_DEGRADED_WORSE) || view->awaits_shard,
                                .loss = (double)view->loss,
                                .divergence = totals.divergence};
}

void sy_checkpoint_await_evaluation(struct sy_server *server, const struct sy_core_view *view, uint64_t id)
{
    struct sy_known_checkpoint *one = sy_known_find(&server->checkpoints->known, id);
    const struct sy_training training = training_of(server, view);
    uint64_t round = 0;
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        const struct sy_frames *frames = server->fragments->held[i].frames;
        round = frames != NULL ? DL_MAX(round, frames->round) : round;
    }
    if (one != NULL && isnan(one->loss)) {
        sy_good_await(one, &training, round, sy_checkpoint_gap_ns(server, id));
    }
}

static void read_bucket(struct sy_server *server)
{
    struct sy_checkpoints *all = server->checkpoints;
    uint64_t listings = sy_backup_listings(server->options->backup);
    if (listings == all->listings) {
        return;
    }
    all->listings = listings;
    all->lacks_listing = false;
    sy_known_read_bucket(server->options->state_dir, &all->known);
    for (uint32_t i = all->known.count; i-- > 0;) {
        const struct sy_known_checkpoint *one = &all->known.items[i];
        if (!one->is_in_bucket && sy_checkpoint_find(all, one->id) == NULL) {
            sy_known_drop(&all->known, one->id);
        }
    }
}

static bool is_new(const struct dl_wire_evaluation *now, const struct dl_wire_evaluation *before)
{
    return now->tokens != before->tokens || now->round != before->round || now->loss != before->loss;
}

void sy_checkpoints_judge(struct sy_server *server, const struct sy_core_view *view)
{
    struct sy_checkpoints *all = server->checkpoints;
    const struct sy_training training = training_of(server, view);
    read_bucket(server);
    sy_good_on_training(&all->known, &training);
    bool has_news = view->evaluated && is_new(&view->last_evaluation, &all->evaluation);
    all->evaluated_rounds = has_news ? view->rounds_merged : all->evaluated_rounds;
    all->evaluation = view->last_evaluation;
    /* A job at rest may have had its last evaluation before its last checkpoint. */
    bool is_over = all->is_closing || view->phase == SY_ENDED;
    if (has_news || (is_over && all->evaluated_rounds > 0 && all->evaluated_rounds == view->rounds_merged)) {
        sy_good_on_evaluation(&all->known, &training, &all->evaluation);
    }
    sy_totals_on_checkpoints(server, &all->known.evidence, all->last_id);
    char id[SY_CHECKPOINT_ID_MAX] = "";
    uint64_t good = sy_good_newest(&all->known, SY_ANYWHERE);
    if (good != 0) {
        sy_checkpoint_id_text(good, id);
    }
    sy_core_set_good_checkpoint(server->core, good == 0 && all->lacks_listing ? NULL : id);
}

void sy_checkpoints_on_evaluation(struct sy_server *server)
{
    struct sy_core_view view;
    if (server->store != NULL && server->checkpoints->has_ticked) {
        sy_core_view(server->core, server->now_ns, &view);
        sy_checkpoints_judge(server, &view);
    }
}

static enum dl_rc judge(struct sy_store *store, const void *data, struct dl_err *err)
{
    return sy_store_judge(store, data, err);
}

static void was_judged(struct sy_server *server, const void *data, const struct dl_err *error)
{
    (void)server;
    (void)data;
    if (error->rc != DL_OK) {
        dl_warn("a checkpoint's verdict is not recorded error=\"%s\"", error->text);
    }
}

void sy_checkpoints_save_verdicts(struct sy_server *server, bool is_forced)
{
    struct sy_checkpoints *all = server->checkpoints;
    for (struct sy_local_checkpoint *local = all->list; local < all->list + all->count; local++) {
        const struct sy_known_checkpoint *one = sy_known_find(&all->known, local->pinned.id);
        if (one == NULL ||
            (!is_forced && one->is_sound == local->is_sound && isnan(one->loss) == isnan(local->pinned.loss))) {
            continue;
        }
        const struct sy_store_verdict verdict = {one->id, one->loss, one->is_sound};
        if (sy_checkpoint_write(server, (struct sy_record){.run = judge, .done = was_judged}, &verdict,
                                sizeof verdict)) {
            local->is_sound = one->is_sound;
            local->pinned.loss = one->loss;
        }
    }
}
