/* Executes a recorded learner process again: plays the syncer's part towards the real link, has the trainer make its
 * steps, and compares what the link records with the tape (see actor.h). */
#include "sim/replay/actor.h"

#include <assert.h>
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/settings.h"
#include "common/spec/table.h"
#include "common/tensor/mirror.h"
#include "worker/link/core/link.h"
#include "worker/link/core/store.h"
#include "worker/train/trainer.h"

#define NOW_NS 1           /* The time that the link is told. It never passes, since time decides nothing here. */
#define ACTS_MAX 100000000 /* More actions than a push has chunks: the link does not make progress. */

struct sim_actor {
    struct sim_record *record;
    struct sim_incarnation_record *who;
    const struct sim_actor_host *host;
    const struct dl_spec *spec;
    struct wk_trainer *trainer;
    struct wk_history history;
    struct wk_link *link;
    struct wk_store *store;
    uint32_t next;                      /* Index of the entry that comes next. */
    uint64_t step, executed, transfers; /* Steps that count, all steps, transfers so far. */
    uint64_t taken;                     /* Sequences of the data that the trainer has got. */
    /* Where the current data come from: sequence `data_from` is at position `data_first`, the next ones follow. */
    uint64_t data_first, data_from;
    bool has_data, has_drawn; /* has_drawn: the trainer has its first weights. */
    bool busy;                /* Guards against a tape on which a learner depends on its own future. */
    struct dl_wire_message message;
};

/* Says at which entry the process cannot be executed any further. */
static enum dl_rc unable(const struct sim_actor *actor, struct dl_err *err, const char *what)
{
    static const struct sim_entry end = {.kind = "the end"};
    const struct sim_entry *entry = actor->next < actor->who->count ? &actor->who->entries[actor->next] : &end;
    return dl_err_set(err, DL_EINVAL, "learner %" PRId64 " (%s), entry %" PRIu64 " (%s at step %" PRIu64 "): %s",
                      actor->who->learner, actor->who->uid, entry->seq, entry->kind, entry->step, what);
}

/* --- joining ------------------------------------------------------------------------------------------------------ */

static void make_welcome(struct sim_actor *actor, uint32_t shard)
{
    const struct dl_sync_spec *sync = &actor->spec->sync;
    actor->message.type = DL_WIRE_WELCOME;
    struct dl_wire_welcome *welcome = &actor->message.as.welcome;
    memset(welcome, 0, sizeof *welcome);
    welcome->learner = (uint32_t)DL_MAX(actor->who->learner, 0);
    welcome->admission = welcome->epoch = 1;
    welcome->features = DL_FEATURES_REQUIRED;
    welcome->shard = shard;
    welcome->shards = actor->record->shards;
    welcome->fragments_total = actor->record->layout->fragment_count;
    welcome->layout = (uint8_t)actor->record->layout->kind;
    welcome->layout_hash = actor->record->layout->hash;
    welcome->compression = (uint8_t)dl_sync_push_codec(sync);
    welcome->broadcast_compression = (uint8_t)dl_sync_version_codec(sync);
    welcome->apply = (uint8_t)sync->apply;
    welcome->apply_alpha = (float)sync->apply_alpha;
    welcome->heartbeat_ms = welcome->timeout_ms = WK_WAIT_MS_MAX;
    welcome->pull_within_steps = welcome->update_within_steps = DL_UNBOUNDED;
}

/* Connects the link to all shards, as if they had answered its HELLOs. */
static enum dl_rc join(struct sim_actor *actor, struct dl_err *err)
{
    for (uint32_t s = 0; s < actor->record->shards; s++) {
        struct wk_act act;
        wk_link_next_act(actor->link, NOW_NS, s, &act);
        assert(act.type == WK_ACT_CONNECT);
        wk_link_on_connected(actor->link, NOW_NS, s);
        wk_link_next_act(actor->link, NOW_NS, s, &act);
        assert(act.type == WK_ACT_SEND && act.message->type == DL_WIRE_HELLO);
        make_welcome(actor, s);
        wk_link_on_message(actor->link, NOW_NS, s, &actor->message);
    }
    struct wk_step step;
    wk_link_next_step(actor->link, NOW_NS, &step);
    if (step.type != WK_STEP_PREPARE) {
        struct wk_outcome outcome;
        wk_link_outcome(actor->link, &outcome);
        return dl_err_set(err, DL_EINVAL, "learner %" PRId64 " (%s) cannot join: %.300s", actor->who->learner,
                          actor->who->uid, outcome.text);
    }
    wk_store_prepare(actor->store, wk_link_layout(actor->link));
    wk_link_on_prepared(actor->link);
    return DL_OK;
}

/* The newest job in the tape whose trainer settings have this digest, or NULL. */
static const struct dl_spec *spec_with_settings(const struct sim_record *record, uint64_t digest)
{
    for (uint32_t i = record->spec_count; i-- > 0;) {
        if (dl_settings_digest(record->specs[i].spec, DL_SETTINGS_TRAINER) == digest) {
            return record->specs[i].spec;
        }
    }
    return NULL;
}

/* Finds the job with which the process was started. Its entry `start` has the hash of its manifest, and the digest of
 * its settings for when that manifest was not the syncer's, as at a remote site. */
static const struct dl_spec *find_spec(const struct sim_record *record, const struct sim_incarnation_record *who)
{
    static const char key[] = " settings=";
    bool found;
    for (uint32_t i = 0; i < who->count; i++) {
        const char *text = who->entries[i].text;
        if (strcmp(who->entries[i].kind, "start") == 0 && text != NULL && strncmp(text, "spec=", 5) == 0) {
            const struct dl_spec *spec = sim_record_spec_by_hash(record, strtoull(text + 5, NULL, 16), &found);
            const char *digest = found ? NULL : strstr(text, key);
            const struct dl_spec *alike =
                digest != NULL ? spec_with_settings(record, strtoull(digest + strlen(key), NULL, 16)) : NULL;
            return alike != NULL ? alike : spec;
        }
    }
    return sim_record_spec_by_hash(record, 0, &found);
}

/* Whether the process is from before untouched weights were kept exactly: see wk_store_fill_zeros. */
static bool fills_zeros(const struct sim_incarnation_record *who)
{
    for (uint32_t i = 0; i < who->count; i++) {
        if (strcmp(who->entries[i].kind, "start") == 0) {
            return who->entries[i].text == NULL || strstr(who->entries[i].text, " zeros=1") == NULL;
        }
    }
    return false;
}

static enum dl_rc open_actor(struct sim_actor *actor, uint32_t threads, struct dl_err *err)
{
    if (actor->spec->training.data.paths.count == 0) {
        return dl_err_set(
            err, DL_EUNSUPPORTED,
            "the learners ran a trainer of their own, which cannot be repeated here; --verify-only repeats "
            "the merges, where syncer.keepPushes was set");
    }
    enum dl_rc rc = wk_trainer_new(actor->spec, threads, &actor->trainer, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct wk_model *model = wk_trainer_model(actor->trainer);
    struct wk_link_config config = {
        .role = DL_ROLE_LEARNER,
        .learner = (int32_t)DL_MAX(actor->who->learner, 0),
        .nonce = actor->who->nonce,
        .uid = actor->who->uid,
        .job = actor->spec->name,
        .trainer = actor->who->trainer,
        .shards = actor->record->shards,
        .tensors = wk_model_tensors(model),
        .tensor_count = wk_model_tensor_count(model),
    };
    rc = wk_link_new(&config, &actor->link, err);
    if (rc != DL_OK) {
        return rc;
    }
    actor->store = wk_store_new(wk_model_parameters(model), wk_model_tensor_count(model));
    if (actor->store == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory");
    }
    wk_store_fill_zeros(actor->store, fills_zeros(actor->who));
    return join(actor, err);
}

enum dl_rc sim_actor_new(struct sim_record *record, uint32_t incarnation, uint32_t threads,
                         const struct sim_actor_host *host, struct sim_actor **out, struct dl_err *err)
{
    struct sim_actor *actor = calloc(1, sizeof *actor);
    if (actor == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory");
    }
    actor->record = record;
    actor->who = &record->incarnations[incarnation];
    actor->host = host;
    actor->spec = find_spec(record, actor->who);
    enum dl_rc rc = open_actor(actor, threads, err);
    if (rc != DL_OK) {
        sim_actor_free(actor);
        return rc;
    }
    *out = actor;
    return DL_OK;
}

void sim_actor_free(struct sim_actor *actor)
{
    if (actor != NULL) {
        wk_store_free(actor->store);
        wk_link_free(actor->link);
        wk_trainer_free(actor->trainer);
        free(actor);
    }
}

/* --- applying updates --------------------------------------------------------------------------------------------- */

/* Puts an encoded update into the link's memory, as the learner's network thread did. */
static enum dl_rc receive(struct sim_actor *actor, uint32_t shard, const struct sim_update *version, struct dl_err *err)
{
    const struct dl_wire_update *update = &actor->message.as.update;
    struct wk_spot spot;
    uint64_t hash;
    wk_link_on_message(actor->link, NOW_NS, shard, &actor->message);
    for (uint64_t at = 0; at < update->bytes;) {
        uint32_t chunk = (uint32_t)DL_MIN(update->bytes - at, (uint64_t)1 << 30);
        if (wk_link_place(actor->link, NOW_NS, shard, update->transfer, at, chunk, &spot) != WK_PLACE_STORE) {
            return unable(actor, err, "the link does not take this update");
        }
        uint8_t *slot = wk_store_slot(actor->store, spot.fragment, spot.slot, spot.total_bytes);
        if (slot == NULL) {
            return dl_err_set(err, DL_ENOMEM, "replay: no memory for an update");
        }
        if (at == 0 && (update->flags & DL_UPDATE_EXACT) != 0) {
            if (version->delta.bytes == NULL || version->delta.codec != update->codec) {
                return unable(actor, err, "the version was not made of such a delta");
            }
            memcpy(slot, version->delta.bytes, update->bytes);
        } else if (at == 0) {
            /* The syncer's mirror had the same bits as the learner's base copy. */
            const void *mirror = update->base_version != 0 ? wk_store_push(actor->store, update->fragment, true) : NULL;
            const struct dl_encoder encoder = {
                (enum dl_codec)update->codec,
                sim_record_commit(actor->record, update->fragment, update->version)->fills_zeros};
            dl_mirror_encode(encoder, version->values, mirror,
                             actor->record->layout->fragments[update->fragment].padded_elements / DL_BLOCK, slot);
        }
        at += chunk;
        if (wk_link_on_chunk(actor->link, NOW_NS, shard, true, &hash)) {
            wk_link_on_update(actor->link, NOW_NS, shard, true);
        }
    }
    return DL_OK;
}

static bool read_codec(const char *name, uint8_t *codec)
{
    int value = 0;
    bool is_known = dl_spec_enum_value("sync.compression", name, &value);
    *codec = (uint8_t)value;
    return is_known;
}

/* Reads how an update of the adaptive exchange was sent and applied, such as "rebase +int2" (docs/tape.md). */
static bool read_form(const struct sim_actor *actor, const char *text, struct dl_wire_update *update)
{
    const char *form = strchr(text, ' ');
    if (form == NULL) {
        return false;
    }
    struct dl_wire_fragment held;
    wk_link_fragment(actor->link, update->fragment, &held);
    bool is_difference = form[1] == '+' || form[1] == '=', is_quantized = is_difference || form[1] == '~';
    update->base_version = is_difference ? held.version : 0;
    update->flags = strncmp(text, "rebase ", 7) == 0 ? DL_UPDATE_REBASE : DL_UPDATE_RESET;
    update->flags |= (is_quantized ? DL_UPDATE_QUANTIZED : 0) | (form[1] == '=' ? DL_UPDATE_EXACT : 0);
    return read_codec(form + 1 + is_quantized, &update->codec);
}

static enum dl_rc apply(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    const struct dl_layout *layout = actor->record->layout;
    struct sim_update version = {0};
    if (entry->fragment >= layout->fragment_count) {
        return unable(actor, err, "there is no such fragment");
    }
    enum dl_rc rc = actor->host->version(actor->host->context, entry->fragment, entry->a, &version, err);
    if (rc != DL_OK) {
        return rc;
    }
    enum dl_codec codec = dl_sync_version_codec(&actor->spec->sync);
    actor->message.type = DL_WIRE_UPDATE;
    actor->message.as.update = (struct dl_wire_update){.transfer = ++actor->transfers,
                                                       .fragment = entry->fragment,
                                                       .version = entry->a,
                                                       .round = entry->c,
                                                       .codec = (uint8_t)codec};
    struct dl_wire_update *update = &actor->message.as.update;
    if (entry->text != NULL && !read_form(actor, entry->text, update)) {
        return unable(actor, err, "the update has a form that this program does not know");
    }
    update->bytes = dl_codec_bytes((enum dl_codec)update->codec, layout->fragments[entry->fragment].padded_elements);
    rc = receive(actor, entry->fragment % actor->record->shards, &version, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct wk_step step;
    wk_link_next_step(actor->link, NOW_NS, &step);
    if (step.type != WK_STEP_APPLY || step.fragment != entry->fragment || step.rebase != (entry->b != 0)) {
        return unable(actor, err, "the link would not do this here");
    }
    wk_store_apply(actor->store, &step);
    wk_link_on_applied(actor->link, step.fragment);
    actor->host->done_with(actor->host->context, entry->fragment, entry->a);
    return DL_OK;
}

/* --- pushes ------------------------------------------------------------------------------------------------------- */

/* Whether the learner kept the progress since this snapshot when it applied the round's update (`sync.apply: rebase`).
 * Only a push that was sent in full allows that. */
static bool is_rebased_later(const struct sim_actor *actor, const struct sim_entry *entry)
{
    const struct sim_entry *end = actor->who->entries + actor->who->count;
    for (const struct sim_entry *at = entry + 1; at < end; at++) {
        if (at->fragment == entry->fragment && strcmp(at->kind, "apply") == 0) {
            return at->b == entry->b;
        }
        if (at->fragment == entry->fragment && strcmp(at->kind, "snapshot") == 0) {
            return false;
        }
    }
    return false;
}

/* Takes the link's messages until the push is announced and, if `whole`, sent. `head` gets the announcement. */
static enum dl_rc send(struct sim_actor *actor, uint32_t shard, bool whole, struct dl_wire_push *head,
                       struct dl_err *err)
{
    bool announced = false;
    uint64_t sent = 0;
    for (uint64_t guard = 0; guard < ACTS_MAX; guard++) {
        struct wk_act act;
        if (announced && (!whole || sent == head->bytes)) {
            return DL_OK;
        }
        wk_link_next_act(actor->link, NOW_NS, shard, &act);
        if (act.type == WK_ACT_SEND && act.message->type == DL_WIRE_PUSH) {
            *head = act.message->as.push;
            announced = true;
        } else if (act.type == WK_ACT_CHUNK) {
            sent += act.chunk.bytes;
            wk_link_on_chunk_sent(actor->link, NOW_NS, shard);
        } else if (act.type != WK_ACT_SEND) {
            break;
        }
    }
    return unable(actor, err, "the link does not send this push");
}

/* Tells the link that the push is not wanted any more. */
static void give_up(struct sim_actor *actor, uint32_t shard, const struct dl_wire_push *head)
{
    actor->message.type = DL_WIRE_RESULT;
    actor->message.as.result =
        (struct dl_wire_result){.round = head->round, .fragment = head->fragment, .verdict = DL_VERDICT_LATE};
    wk_link_on_message(actor->link, NOW_NS, shard, &actor->message);
}

static void number(char out[SIM_VALUE_MAX], uint64_t value)
{
    snprintf(out, SIM_VALUE_MAX, "%" PRIu64, value);
}

/* Compares the announcement with what the tape says was merged, and copies the push for the merge. */
static enum dl_rc hand_over(struct sim_actor *actor, const struct sim_entry *entry, const struct dl_wire_push *head,
                            struct dl_err *err)
{
    if (entry->push == SIM_NO_ENTRY) {
        return DL_OK;
    }
    const struct sim_commit *commit = &actor->record->commits[entry->commit];
    struct sim_push *push = &actor->record->pushes[entry->push];
    char tape[SIM_VALUE_MAX], replay[SIM_VALUE_MAX];
    if (head->facts.steps != push->facts.steps || head->facts.tokens != push->facts.tokens) {
        bool steps = head->facts.steps != push->facts.steps;
        number(tape, steps ? push->facts.steps : push->facts.tokens);
        number(replay, steps ? head->facts.steps : head->facts.tokens);
        return sim_differs(actor->host->difference, commit, tape, replay, err, "%s of learner %u",
                           steps ? "steps" : "tokens", push->learner);
    }
    push->codec = head->codec;
    push->encoded_bytes = head->bytes;
    push->encoded = malloc(head->bytes);
    if (push->encoded == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory for a push of %" PRIu64 " bytes", head->bytes);
    }
    memcpy(push->encoded, wk_store_push(actor->store, entry->fragment, false), head->bytes);
    return DL_OK;
}

/* Returns whether the text ended with the suffix. */
static bool cut_suffix(char *text, const char *suffix)
{
    char *found = strstr(text, suffix);
    if (found == NULL || strcmp(found, suffix) != 0) {
        return false;
    }
    *found = 0;
    return true;
}

static enum dl_rc snapshot(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    uint32_t shard = entry->fragment % actor->record->shards;
    actor->message.type = DL_WIRE_PULL;
    struct wk_link_view view;
    wk_link_view(actor->link, &view);
    actor->message.as.pull = (struct dl_wire_pull){.round = entry->b,
                                                   .fragment = entry->fragment,
                                                   .version = entry->a,
                                                   .pull_within_steps = DL_UNBOUNDED,
                                                   .update_within_steps = DL_UNBOUNDED,
                                                   .tape_acked = view.tape_made};
    if (entry->text != NULL) {
        char codec[DL_TAPE_TEXT_MAX];
        snprintf(codec, sizeof codec, "%s", entry->text);
        actor->message.as.pull.is_faithful = cut_suffix(codec, WK_TAPE_FAITHFUL);
        bool is_orthogonal = cut_suffix(codec, WK_TAPE_ORTHOGONAL);
        actor->message.as.pull.flags = DL_PULL_ADAPTIVE | (is_orthogonal ? DL_PULL_ORTHOGONAL : 0);
        actor->message.as.pull.min_base = entry->a;
        if (!read_codec(codec, &actor->message.as.pull.codec)) {
            return unable(actor, err, "the push has a codec that this program does not know");
        }
    }
    wk_link_on_message(actor->link, NOW_NS, shard, &actor->message);
    struct wk_step step;
    wk_link_next_step(actor->link, NOW_NS, &step);
    if (step.type != WK_STEP_SNAPSHOT || step.fragment != entry->fragment) {
        return unable(actor, err, "the link would not do this here");
    }
    wk_store_pad_with_zeros(actor->store, entry->text == NULL);
    enum dl_rc rc = wk_store_snapshot(actor->store, &step, err);
    if (rc != DL_OK) {
        return rc;
    }
    wk_link_on_snapshot(actor->link, step.fragment);
    struct dl_wire_push head = {0};
    bool whole = is_rebased_later(actor, entry);
    rc = send(actor, shard, whole, &head, err);
    if (rc == DL_OK && !whole) {
        give_up(actor, shard, &head);
    }
    return rc == DL_OK ? hand_over(actor, entry, &head, err) : rc;
}

/* --- entries of the trainer --------------------------------------------------------------------------------------- */

/* Gives the trainer its next sequences, up to but not including number `until`, from where the tape
 * says that they are. */
static enum dl_rc feed(struct sim_actor *actor, uint64_t until, struct dl_err *err)
{
    uint64_t count = until - actor->taken;
    if (count == 0) {
        return DL_OK;
    }
    if (!actor->has_data || count > wk_trainer_lacks(actor->trainer)) {
        return unable(actor, err, "the tape does not say which data it trained on before");
    }
    enum dl_rc rc =
        wk_trainer_feed(actor->trainer, actor->data_first + (actor->taken - actor->data_from), (uint32_t)count, err);
    actor->taken += rc == DL_OK ? count : 0;
    return rc;
}

/* Saves the optimiser's state if a joiner took it over at this step. */
static enum dl_rc capture(struct sim_actor *actor, struct dl_err *err)
{
    struct sim_capture *wanted =
        sim_record_capture(actor->record, (uint32_t)(actor->who - actor->record->incarnations), actor->step);
    if (wanted == NULL || wanted->bytes != NULL) {
        return DL_OK;
    }
    struct wk_trainer_state part;
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < wk_trainer_state_count(actor->trainer); i++) {
        wk_trainer_state(actor->trainer, i, &part);
        bytes += part.bytes;
    }
    wanted->bytes = malloc(bytes);
    if (wanted->bytes == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory for an optimiser's state of %" PRIu64 " bytes", bytes);
    }
    uint8_t *at = wanted->bytes;
    for (uint32_t i = 0; i < wk_trainer_state_count(actor->trainer); i++) {
        wk_trainer_state(actor->trainer, i, &part);
        memcpy(at, part.data, part.bytes);
        at += part.bytes;
    }
    return DL_OK;
}

/* Makes one step. Those that the learner made after it was told to leave are not `counted`. */
static enum dl_rc train(struct sim_actor *actor, bool counted, struct dl_err *err)
{
    struct wk_trainer_step step = {0};
    enum dl_rc rc = feed(actor, actor->taken + wk_trainer_lacks(actor->trainer), err);
    if (rc == DL_OK) {
        rc = wk_trainer_step(actor->trainer, &step, err);
    }
    if (rc == DL_OK && counted) {
        wk_link_on_step(actor->link, NOW_NS, step.tokens, (float)step.loss);
        actor->step++;
        rc = capture(actor, err);
    }
    actor->executed++;
    return rc;
}

/* Returns the number behind `key` in the text, or 0. */
static uint64_t number_after(const char *text, const char *key)
{
    const char *at = text != NULL ? strstr(text, key) : NULL;
    return at != NULL ? strtoull(at + strlen(key), NULL, 10) : 0;
}

static enum dl_rc before(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    if (actor->history.count == WK_HISTORY_MAX) {
        return unable(actor, err, "its data were changed more often than is possible");
    }
    struct wk_history_stage *stage = &actor->history.stages[actor->history.count++];
    *stage = (struct wk_history_stage){.sequences = entry->a, .taken = entry->b};
    wk_history_read_ranges(entry->text == NULL ? "" : entry->text, stage);
    wk_link_tape(actor->link, "before", DL_TAPE_NO_FRAGMENT, entry->a, entry->b, 0, entry->text);
    return DL_OK;
}

static enum dl_rc start(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    struct wk_progress progress = {.tokens_all = entry->b,
                                   .budget = number_after(entry->text, " budget="),
                                   .step_tokens = number_after(entry->text, " step_tokens="),
                                   .ramps_to_peak = number_after(entry->text, " ramp=") == 0};
    wk_trainer_remember(actor->trainer, &actor->history);
    wk_trainer_start(actor->trainer, &progress);
    struct wk_dataset_view data;
    wk_dataset_view(wk_trainer_dataset(actor->trainer), &data);
    char sequences[48];
    snprintf(sequences, sizeof sequences, " sequences=%" PRIu64 " ", data.training_sequences);
    if (entry->text != NULL && strstr(entry->text, sequences) == NULL) {
        return unable(actor, err, "the data are not what they were then: they hold another number of sequences");
    }
    wk_link_tape(actor->link, "start", DL_TAPE_NO_FRAGMENT, entry->a, entry->b, entry->c, entry->text);
    return DL_OK;
}

static enum dl_rc scale(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    if (entry->a > 100 || !wk_trainer_scale(actor->trainer, (uint32_t)entry->a)) {
        return unable(actor, err, "the step scale would not change so here");
    }
    wk_link_tape(actor->link, "scale", DL_TAPE_NO_FRAGMENT, entry->a, 0, 0, NULL);
    return DL_OK;
}

static enum dl_rc schedule(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    struct wk_progress progress = {.tokens_all = entry->b, .budget = entry->c, .is_from_tape = true};
    if (!wk_trainer_hear(actor->trainer, &progress) || wk_trainer_place(actor->trainer) != entry->a) {
        return unable(actor, err, "the schedule would not move so here");
    }
    wk_link_tape(actor->link, "schedule", DL_TAPE_NO_FRAGMENT, entry->a, entry->b, entry->c, NULL);
    return DL_OK;
}

static enum dl_rc settings(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    const struct dl_spec *spec = spec_with_settings(actor->record, entry->a);
    if (spec == NULL || spec->training.inner.type != actor->spec->training.inner.type) {
        return unable(actor, err, "no job in the tape has these settings");
    }
    wk_trainer_set_optimizer(actor->trainer, &spec->training.inner);
    wk_link_tape(actor->link, "settings", DL_TAPE_NO_FRAGMENT, entry->a, 0, 0, NULL);
    return DL_OK;
}

static enum dl_rc state(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    uint32_t peer = sim_record_peer(actor->record, entry);
    enum dl_rc rc = actor->host->peer(actor->host->context, peer, entry->b, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct sim_capture *taken = sim_record_capture(actor->record, peer, entry->b);
    if (taken == NULL || taken->bytes == NULL) {
        return unable(actor, err, "the peer's optimiser state could not be made");
    }
    const uint8_t *at = taken->bytes;
    for (uint32_t i = 0; i < wk_trainer_state_count(actor->trainer); i++) {
        struct wk_trainer_state part;
        wk_trainer_state(actor->trainer, i, &part);
        memcpy(part.data, at, part.bytes);
        at += part.bytes;
    }
    (void)wk_trainer_take_state(actor->trainer); /* As the learner did. */
    if (--taken->uses == 0) {
        free(dl_take(taken->bytes));
    }
    wk_link_tape(actor->link, "state", DL_TAPE_NO_FRAGMENT, entry->a, entry->b, entry->c, entry->text);
    return DL_OK;
}

static enum dl_rc data(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    if (entry->text == NULL || strncmp(entry->text, "taken=", 6) != 0) {
        return unable(actor, err, "the entry does not say with which sequence these data begin");
    }
    uint64_t from = strtoull(entry->text + 6, NULL, 10);
    enum dl_rc rc = from < actor->taken ? unable(actor, err, "sequences were taken already") : feed(actor, from, err);
    actor->has_data = true;
    actor->data_first = entry->b;
    actor->data_from = from;
    wk_link_tape(actor->link, "data", DL_TAPE_NO_FRAGMENT, entry->a, entry->b, entry->c, entry->text);
    return rc;
}

static enum dl_rc uncounted(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    for (uint64_t i = 0; i < entry->a; i++) {
        enum dl_rc rc = train(actor, false, err);
        if (rc != DL_OK) {
            return rc;
        }
    }
    wk_link_tape(actor->link, "uncounted", DL_TAPE_NO_FRAGMENT, entry->a, 0, 0, NULL);
    return DL_OK;
}

/* --- executing entries -------------------------------------------------------------------------------------------- */

static const struct {
    const char *kind;
    enum dl_rc (*perform)(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err);
} kinds[] = {{"apply", apply},       {"snapshot", snapshot}, {"start", start}, {"before", before},
             {"schedule", schedule}, {"data", data},         {"state", state}, {"uncounted", uncounted},
             {"settings", settings}, {"scale", scale}};

/* Compares the entry that the link has just recorded with the tape's. */
static enum dl_rc compare(struct sim_actor *actor, const struct sim_entry *entry, struct dl_err *err)
{
    struct dl_tape_entry now;
    if (!wk_link_tape_newest(actor->link, &now) || now.seq != entry->seq || now.step != entry->step ||
        now.a != entry->a || now.b != entry->b || now.c != entry->c || now.fragment != entry->fragment ||
        strcmp(now.kind, entry->kind) != 0) {
        char text[200];
        snprintf(text, sizeof text, "executed again it is %s %u %" PRIu64 " %" PRIu64 " %" PRIu64 " at step %" PRIu64,
                 now.kind, now.fragment, now.a, now.b, now.c, now.step);
        return unable(actor, err, text);
    }
    return DL_OK;
}

static enum dl_rc perform(struct sim_actor *actor, struct dl_err *err)
{
    const struct sim_entry *entry = &actor->who->entries[actor->next];
    if (entry->seq != actor->next + UINT64_C(1)) {
        return unable(actor, err, "entries before it are missing in the tape");
    }
    while (actor->step < entry->step) {
        enum dl_rc rc = train(actor, true, err);
        if (rc != DL_OK) {
            return rc;
        }
    }
    for (size_t i = 0; i < DL_COUNT_OF(kinds); i++) {
        if (strcmp(entry->kind, kinds[i].kind) == 0) {
            enum dl_rc rc = kinds[i].perform(actor, entry, err);
            return rc == DL_OK ? compare(actor, entry, err) : rc;
        }
    }
    return unable(actor, err, "written by a trainer that this program does not know; try --verify-only");
}

enum dl_rc sim_actor_advance(struct sim_actor *actor, uint32_t entry, struct dl_err *err)
{
    if (actor->next > entry) {
        return DL_OK;
    }
    if (actor->busy) {
        return unable(actor, err, "depends on what came after it: the tape contradicts itself");
    }
    actor->busy = true;
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && actor->next <= entry) {
        rc = perform(actor, err);
        actor->next += rc == DL_OK ? 1 : 0;
    }
    actor->busy = false;
    return rc;
}

enum dl_rc sim_actor_reach(struct sim_actor *actor, uint64_t step, struct dl_err *err)
{
    if (actor->step >= step) {
        return actor->step == 0 ? capture(actor, err) : DL_OK;
    }
    uint32_t until = actor->next;
    while (until < actor->who->count && actor->who->entries[until].step < step) {
        until++;
    }
    enum dl_rc rc = until > actor->next ? sim_actor_advance(actor, until - 1, err) : DL_OK;
    while (rc == DL_OK && actor->step < step) {
        rc = train(actor, true, err);
    }
    return rc;
}

bool sim_actor_is_done(const struct sim_actor *actor)
{
    return actor->next >= actor->who->needed && actor->step >= actor->who->needed_steps;
}

/* The learner made its first weights in diloco_join, when it was asked for a first state: so does this. */
static enum dl_rc draw(struct sim_actor *actor, struct dl_err *err)
{
    if (actor->has_drawn || actor->step > 0) {
        return DL_OK;
    }
    actor->has_drawn = true;
    enum dl_rc rc = wk_trainer_first_weights(actor->trainer, err);
    wk_store_restore(actor->store);
    return rc;
}

enum dl_rc sim_actor_seed(struct sim_actor *actor, uint32_t fragment, const float **values, struct dl_err *err)
{
    struct dl_wire_fragment now;
    wk_link_fragment(actor->link, fragment, &now);
    if (now.version == 0) {
        enum dl_rc rc = draw(actor, err);
        rc = rc == DL_OK ? wk_store_seed(actor->store, fragment, err) : rc;
        if (rc != DL_OK) {
            return rc;
        }
    }
    *values = (const float *)(const void *)wk_store_push(actor->store, fragment, true);
    return *values != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "replay: no memory for a first state");
}

uint64_t sim_actor_steps(const struct sim_actor *actor)
{
    return actor->executed;
}
