/* sim_world, failovers: a replacement syncer's election and import, and the old syncer that lives on beside it.
 *
 * The election, the cores and the learners' fencing are the real ones. A record's text is only its number here. The
 * old syncer is swapped into its shard's place for the length of each of its events, so it runs the same shell. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/wire/parts.h"
#include "sim/syncer.h"

#define EPOCH_GAP 100

struct sim_record {
    struct sim_record *next;
    uint32_t number, term, connected;
    uint64_t version;
    int64_t written_ns;
    struct sy_core_totals totals;
    struct sy_ledger_state ledger;
    uint32_t incarnation_count;
    struct sy_core_incarnation incarnations[];
};

/* --- records --- */

static const struct sim_record *write_record(struct sim_world *world, const struct sim_syncer *syncer)
{
    uint32_t members = sy_core_members(syncer->core);
    struct sim_record *record = calloc(1, sizeof *record + members * sizeof record->incarnations[0]);
    if (record == NULL) {
        return NULL;
    }
    record->next = world->records;
    record->number = world->records != NULL ? world->records->number + 1 : 1;
    record->term = syncer->term;
    record->written_ns = world->now_ns;
    world->records = record;
    sy_core_get_totals(syncer->core, &record->totals);
    for (uint32_t i = 0; i < syncer->fragments; i++) {
        record->version = DL_MAX(record->version, syncer->current[i].version);
    }
    for (uint32_t m = 0; m < members; m++) {
        struct sy_core_incarnation *to = &record->incarnations[record->incarnation_count];
        record->incarnation_count += sy_core_incarnation(syncer->core, m, to) && !to->has_left ? 1 : 0;
        record->connected += syncer->member_conns[m] != SIM_NONE ? 1 : 0;
    }
    return sy_core_export_ledger(syncer->core, &record->ledger) ? record : NULL;
}

static bool has_weights(const struct sim_durable *versions, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        if (versions[i].version == 0) {
            return false;
        }
    }
    return true;
}

void sim_failover_replicate(struct sim_world *world, uint32_t c)
{
    const struct sim_syncer *syncer = &world->syncers[world->conns[c]->shard];
    if (!world->config.may_fail_over || !has_weights(syncer->current, syncer->fragments)) {
        return;
    }
    const struct sim_record *record = write_record(world, syncer);
    if (record == NULL) {
        sim_fail(world, "no memory for a failover record");
        return;
    }
    char text[16];
    int length = snprintf(text, sizeof text, "%u", record->number);
    world->scratch.type = DL_WIRE_RECORD;
    dl_parts_split(text, (size_t)length, 0, &world->scratch.as.record);
    sim_transmit(world, c, &world->scratch);
}

/* --- the replacement --- */

void sim_failover_configure(struct sim_world *world, uint32_t shard, struct sy_core_config *config)
{
    struct sim_syncer *syncer = &world->syncers[shard];
    struct sim_failover *failover = &world->failovers[shard];
    config->term = syncer->term;
    config->takeover = syncer->takeover;
    syncer->is_electing = failover->is_provisional && syncer->takeover.first_version == 0;
    if (syncer->is_electing) {
        memset(syncer->durable, 0, sizeof syncer->durable);
        syncer->totals = (struct sy_core_totals){0};
        syncer->incarnation_count = 0;
        failover->record = NULL;
        sy_election_init(&failover->election, world->config.spec, world->now_ns);
    }
}

void sim_failover_on_message(struct sim_world *world, uint32_t c, const struct dl_wire_message *message)
{
    struct sim_conn *conn = world->conns[c];
    struct sim_failover *failover = &world->failovers[conn->shard];
    if (message->type == DL_WIRE_HELLO) {
        conn->offer = sy_offer_of(world->config.spec, &message->as.hello, false);
        world->scratch = (struct dl_wire_message){.type = DL_WIRE_RECORD};
        sim_transmit(world, c, &world->scratch);
    } else if (message->type == DL_WIRE_RECORD) {
        const struct sim_record *record = world->records, *best = failover->record;
        while (record != NULL && record->number != strtoul(message->as.record.text, NULL, 10)) {
            record = record->next;
        }
        if (record != NULL && (best == NULL || (record->term != best->term ? record->term > best->term
                                                                           : record->number > best->number))) {
            failover->record = record;
            failover->election.expected = record->connected;
        }
        sy_election_add(&failover->election, world->now_ns, &conn->offer);
    }
}

/* There is no bucket here, so the election goes on until a learner has brought weights. */
bool sim_failover_decide(struct sim_world *world, uint32_t shard)
{
    static const struct sim_record none;
    struct sim_syncer *syncer = &world->syncers[shard];
    const struct sy_election *election = &world->failovers[shard].election;
    const struct sim_record *record = world->failovers[shard].record != NULL ? world->failovers[shard].record : &none;
    if (!syncer->is_electing || !sy_election_is_over(election, world->now_ns) || election->winner.version_sum == 0) {
        return false;
    }
    sim_syncer_crash(world, shard);
    syncer->takeover = (struct sy_core_takeover){
        .first_version = sy_election_first_version(election, record->version, syncer->term - record->term),
        .seeder_nonce = election->winner.nonce};
    syncer->totals = record->totals;
    syncer->totals.has_fragment_tokens = false; /* A real record has none. */
    syncer->saved_ns = record->written_ns;
    syncer->incarnation_count = record->incarnation_count;
    memcpy(syncer->incarnations, record->incarnations, record->incarnation_count * sizeof *syncer->incarnations);
    for (uint32_t p = shard; p < world->layout->fragment_count; p += world->config.spec->syncer.shards) {
        sim_ledger_take_over(world, p, syncer->takeover.first_version);
    }
    if (shard == 0) {
        sim_data_import(world, &record->ledger);
    }
    sim_syncer_start(world, shard);
    return true;
}

void sim_failover_on_durable(struct sim_world *world, uint32_t shard)
{
    const struct sim_syncer *syncer = &world->syncers[shard];
    if (world->failovers[shard].is_provisional && has_weights(syncer->durable, syncer->fragments)) {
        world->failovers[shard].is_provisional = false;
        world->counts.takeovers++;
    }
}

/* --- the old syncer --- */

void sim_world_fail_over(struct sim_world *world, uint32_t shard, const struct sim_outage *outage)
{
    struct sim_failover *failover = &world->failovers[shard];
    struct sim_syncer *old = &failover->replaced;
    for (uint32_t c = 0; c < world->conn_count; c++) {
        const struct sim_conn *conn = world->conns[c];
        bool stays = conn->epoch == world->syncers[shard].epoch && (outage->partition >> conn->learner & 1) != 0;
        if (conn->shard == shard && !stays) {
            sim_conn_cut(world, c);
        }
    }
    for (uint32_t n = 0; n < world->config.spec->learners.replicas; n++) {
        sim_stages_begin(world, n, SIM_FAILOVER);
    }
    sim_syncer_release(old);
    *old = world->syncers[shard];
    old->is_replaced = true;
    old->paused_until_ns = DL_MAX(old->paused_until_ns, world->now_ns + sim_ns(outage->frozen_seconds));
    if (failover->is_provisional) { /* It has nothing that it could tell a learner. */
        sim_syncer_release(old);
    }
    sim_at(world, world->now_ns + sim_ns(outage->lifetime_seconds), SIM_SAVED, shard, 0, old->epoch, NULL);
    struct sim_syncer *syncer = &world->syncers[shard];
    *syncer = (struct sim_syncer){
        .epoch = syncer->epoch + EPOCH_GAP, .term = syncer->term + 1, .next_admission = syncer->next_admission};
    failover->outage = *outage;
    failover->is_provisional = world->has_failed_over = true;
    sim_syncer_start(world, shard);
}

struct sim_syncer *sim_failover_route(struct sim_world *world, uint32_t n, uint32_t shard)
{
    struct sim_failover *failover = &world->failovers[shard];
    bool is_stale = failover->replaced.alive &&
                    ((failover->outage.partition >> n & 1) != 0 || sim_chance(world, failover->outage.stale_share));
    world->counts.stale_routes += is_stale && world->now_ns >= failover->replaced.paused_until_ns ? 1 : 0;
    return is_stale ? &failover->replaced : &world->syncers[shard];
}

uint32_t sim_failover_owner(const struct sim_world *world, const struct sim_event *event)
{
    bool is_of_conn = event->kind == SIM_UP || event->kind == SIM_SYNCER_LOST || event->kind == SIM_SYNCER_PUMP;
    bool is_of_shard = event->kind >= SIM_SYNCER_TICK && event->kind <= SIM_LEDGER;
    if (!world->has_failed_over || (!is_of_conn && !is_of_shard)) {
        return SIM_NONE;
    }
    uint32_t shard = is_of_conn ? world->conns[event->a]->shard : event->a;
    uint64_t epoch = is_of_conn ? world->conns[event->a]->epoch : event->generation;
    const struct sim_syncer *old = &world->failovers[shard].replaced;
    return old->alive && old->epoch == epoch ? shard : SIM_NONE;
}

void sim_failover_swap(struct sim_world *world, uint32_t shard)
{
    if (shard != SIM_NONE) {
        struct sim_syncer other = world->syncers[shard];
        world->syncers[shard] = world->failovers[shard].replaced;
        world->failovers[shard].replaced = other;
    }
}

void sim_failover_on_applied(struct sim_world *world, uint32_t n, uint32_t fragment, uint64_t version)
{
    uint64_t *newest = &world->learners[n].newest[fragment];
    if (version > 0 && version + SY_FAILOVER_VERSION_GAP / 2 < *newest) {
        sim_fail(world, "learner %u, fragment %u: version %llu of a replaced syncer follows version %llu", n, fragment,
                 (unsigned long long)version, (unsigned long long)*newest);
    }
    *newest = DL_MAX(*newest, version);
}

void sim_failover_release(struct sim_world *world)
{
    while (world->records != NULL) {
        struct sim_record *record = world->records;
        world->records = record->next;
        free(record->ledger.leases);
        free(record->ledger.ranges);
        free(record);
    }
    for (uint32_t s = 0; s < SIM_SHARDS_MAX; s++) {
        sim_syncer_release(&world->failovers[s].replaced);
    }
}
