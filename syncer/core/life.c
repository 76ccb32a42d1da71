/* Creates a core: connects its modules, and gives them their arrays. */
#include <stdlib.h>

#include "common/mem.h"
#include "syncer/core/state.h"

/* The shell empties the queue after every event, and an event queues at most
 *   - for each connected member and fragment four SENDs, two PULLs, and the RESULT of a push that is decided,
 *   - for each slot and fragment the RESULT of an older push that is dropped,
 *   - for each fragment a MERGE or SEED_STORE and a BROADCAST,
 *   - for each slot a STOP, a DISCONNECT, one LEASE more than it may hold, and two actions of a checkpoint,
 *   - a few single actions, and SY_CORE_NOTES_MAX notes.
 * Several commits may come before the queue is emptied, but each is of another fragment. */
static size_t queue_capacity(const struct sy_core *core)
{
    size_t connected = (size_t)core->roster.learners_max + SY_CORE_EVALUATORS_MAX, slots = core->shard.slots;
    return core->shard.fragment_count * (7 * connected + slots + 2) + (5 + SY_LEASES_PER_HOLDER) * slots + 6 +
           SY_CORE_NOTES_MAX;
}

struct arena {
    uint8_t *memory; /* NULL while the sizes are added up. */
    size_t used;
};

static void *take(struct arena *arena, size_t count, size_t size)
{
    size_t at = arena->used;
    arena->used += (count * size + 15) / 16 * 16;
    return arena->memory != NULL ? arena->memory + at : NULL;
}
#define TAKE(array, count) ((array) = take(arena, (count), sizeof *(array)))

static void lay_out(struct sy_core *core, struct arena *arena)
{
    size_t slots = core->shard.slots, fragments = core->shard.fragment_count, learners = core->roster.learners_max;
    TAKE(core->queue.items, core->queue.capacity);
    TAKE(core->shard.scratch, 2 * slots);
    TAKE(core->roster.members, slots);
    TAKE(core->reports.members, slots);
    TAKE(core->others.reports, slots);
    TAKE(core->idleness.members, slots);
    TAKE(core->links.members, slots);
    TAKE(core->links.inputs, learners);
    TAKE(core->links.outputs, learners);
    TAKE(core->rounds.pushes_held, slots);
    TAKE(core->exchange.members, slots);
    TAKE(core->peers.members, slots);
    TAKE(core->holds.members, slots);
    TAKE(core->claims.members, slots);
    TAKE(core->count.members, slots);
    TAKE(core->leases.members, slots);
    TAKE(core->batches.members, slots);
    TAKE(core->steps.counted, slots);
    TAKE(core->stage.repeated, slots);
    TAKE(core->pace.members, slots);
    TAKE(core->warmup.members, slots);
    TAKE(core->cut.is_open, slots);
    TAKE(core->conduct, slots);
    TAKE(core->candidates, slots);
    for (size_t i = 0; i < fragments; i++) {
        TAKE(core->rounds.at[i].participants, learners);
        TAKE(core->rounds.at[i].answers, slots);
    }
    struct sy_copy *copies = take(arena, slots * fragments, sizeof *copies);
    struct sy_cycle *cycles = take(arena, slots * fragments, sizeof *cycles);
    uint32_t *missed = take(arena, slots * fragments, sizeof *missed);
    struct sy_fragment_work *work = take(arena, slots * fragments, sizeof *work);
    float *squares = take(arena, slots * fragments, sizeof *squares);
    for (size_t m = 0; m < slots && arena->memory != NULL; m++) {
        core->reports.members[m].copies = copies + m * fragments;
        core->exchange.members[m].cycles = cycles + m * fragments;
        core->exchange.members[m].missed = missed + m * fragments;
        core->count.members[m].fragments = work + m * fragments;
        core->idleness.members[m].squares = squares + m * fragments;
        core->leases.members[m].holder = SY_NO_HOLDER;
    }
}

static void connect_modules(struct sy_core *core)
{
    const struct sy_shard *shard = &core->shard;
    const struct sy_roster *roster = &core->roster;
    const struct sy_reports *reports = &core->reports;
    const struct sy_claims *claims = &core->claims;
    struct sy_links *links = &core->links;
    struct sy_rounds *rounds = &core->rounds;
    core->shard.queue = &core->queue;
    core->roster = (struct sy_roster){.shard = shard, .guard = &core->guard, .next_admission = 1};
    core->reports = (struct sy_reports){.shard = shard, .roster = roster};
    core->links = (struct sy_links){.shard = shard, .roster = roster, .reports = reports};
    core->others.roster = roster;
    core->idleness = (struct sy_idleness){.roster = roster, .links = links};
    core->rounds = (struct sy_rounds){.shard = shard, .next_round = 1, .means = {-1, -1, -1, -1, -1, -1, -1, -1}};
    core->exchange =
        (struct sy_exchange){.shard = shard, .roster = roster, .reports = reports, .links = links, .rounds = rounds};
    core->peers = (struct sy_peers){.exchange = &core->exchange};
    core->holds = (struct sy_holds){.exchange = &core->exchange};
    core->claims = (struct sy_claims){
        .shard = shard, .roster = roster, .reports = reports, .links = links, .merged_steps = &core->steps.merged};
    core->count = (struct sy_count){.shard = shard,
                                    .claims = claims,
                                    .exchange = &core->exchange,
                                    .idleness = &core->idleness,
                                    .others = &core->others};
    core->stall = (struct sy_stall){.shard = shard, .count = &core->count, .guard = &core->guard};
    core->leases = (struct sy_leases){
        .shard = shard, .roster = roster, .claims = claims, .rounds = rounds, .identity = core->admission.data};
    core->leases.passes = (struct sy_passes){
        .claims = claims, .count = &core->count, .ledger = &core->leases.ledger, .limit = SY_NO_LIMIT};
    core->losses = (struct sy_losses){.claims = claims, .count = &core->count};
    core->batches = (struct sy_batches){.roster = roster};
    core->steps = (struct sy_steps){.claims = claims};
    core->stage = (struct sy_stage){.roster = roster};
    core->pace = (struct sy_pace){.roster = roster, .links = links, .idleness = &core->idleness};
    core->warmup = (struct sy_warmup){.shard = shard,
                                      .roster = roster,
                                      .reports = reports,
                                      .claims = claims,
                                      .rounds = rounds,
                                      .links = links,
                                      .pace = &core->pace};
    core->cut = (struct sy_cut){.roster = roster};
}

static void configure(struct sy_core *core, const struct sy_core_config *config)
{
    const struct dl_spec *spec = config->spec;
    uint32_t shards = spec->syncer.shards;
    core->epoch = config->epoch;
    core->was_rolled_back = config->was_rolled_back;
    core->step_tokens = dl_step_tokens(&spec->training, spec->learners.replicas);
    core->term = config->term;
    core->shard.first_version = config->takeover.first_version;
    core->reports.away_ns = DL_MAX(config->takeover.away_ns, 0);
    core->seed = (struct sy_seed){.member = SY_NO_MEMBER,
                                  .elected_nonce = config->takeover.seeder_nonce,
                                  .wait_ns = core->shard.first_version == 0 ? config->first_state_ns : 0};
    core->finish = (struct sy_finish){.soft_ns = INT64_MAX, .hard_ns = INT64_MAX};
    core->roster.learners_max = DL_MAX(spec->learners.max, 1u);
    core->shard.spec = spec;
    core->shard.index = config->shard;
    core->shard.slots = 2 * core->roster.learners_max + 2 * SY_CORE_EVALUATORS_MAX + SY_CORE_SLOTS_SPARE;
    core->shard.fragment_count = (spec->sync.fragments - config->shard + shards - 1) / shards;
    core->queue.capacity = queue_capacity(core);
    core->links.tuning = sy_tune(&spec->sync, &core->links.work, NULL, 0, NULL);
    sy_roster_want(&core->roster, spec->learners.replicas);
    sy_warm_plan(&core->warmup, dl_warmup_steps(spec));
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        core->rounds.at[i] =
            (struct sy_round){.order = ++core->rounds.orders, .deadline_ns = INT64_MAX, .soften_ns = INT64_MAX};
    }
}

static enum dl_rc allocate(struct sy_core *core, uint64_t seed, struct dl_err *err)
{
    const struct sy_shard *shard = &core->shard;
    struct arena arena = {0};
    lay_out(core, &arena);
    core->memory = calloc(1, arena.used);
    if (core->memory == NULL) {
        return dl_err_set(err, DL_ENOMEM, "shard %u: no memory for %u slots of %u fragments", shard->index,
                          shard->slots, shard->fragment_count);
    }
    lay_out(core, &(struct arena){.memory = core->memory});
    enum dl_rc rc = sy_ledger_init(&core->leases.ledger, shard->index == 0 ? shard->slots : 1, err);
    return rc == DL_OK ? sy_guard_init(&core->guard, shard->fragment_count, seed, err) : rc;
}

enum dl_rc sy_core_new(const struct sy_core_config *config, struct sy_core **out, struct dl_err *err)
{
    uint32_t shards = config->spec->syncer.shards, fragments = config->spec->sync.fragments;
    if (config->shard >= shards || fragments < shards) {
        return dl_err_set(err, DL_EINVAL,
                          "shard %u of %u shards with %u fragments: shards count from 0, and each needs a fragment",
                          config->shard, shards, fragments);
    }
    struct sy_core *core = calloc(1, sizeof *core);
    if (core == NULL) {
        return dl_err_set(err, DL_ENOMEM, "shard %u: no memory for its state", config->shard);
    }
    connect_modules(core);
    configure(core, config);
    core->links.billing.site = config->site;
    enum dl_rc rc = allocate(core, config->seed, err);
    if (rc != DL_OK) {
        sy_core_free(core);
        return rc;
    }
    *out = core;
    return DL_OK;
}

void sy_core_free(struct sy_core *core)
{
    if (core != NULL) {
        sy_guard_release(&core->guard);
        sy_ledger_release(&core->leases.ledger);
        free(core->memory);
        free(core);
    }
}

void sy_core_set_layout(struct sy_core *core, const struct dl_layout *layout, uint64_t mirror_bytes_max)
{
    sy_shard_set_layout(&core->shard, layout);
    sy_stage_set_layout(&core->stage, layout);
    sy_links_set_layout(&core->links, layout, mirror_bytes_max);
    core->guard.fragment_count = core->shard.fragment_count;
}
