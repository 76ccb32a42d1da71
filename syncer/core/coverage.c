/* Pass p consists of the ledger's positions from p x items on. Positions that are leased or queued are its gaps. */
#include "syncer/core/coverage.h"

#include <string.h>

#include "common/data_identity.h"
#include "common/mem.h"
#include "syncer/core/state.h"

#define PASSES_COMPARED 64 /* Looking at fewer passes only loosens the bound `never_trained`. */

uint64_t sy_coverage_items(const char *identity)
{
    if (strncmp(identity, "items=", 6) == 0) { /* A script's own sampler may yield more or fewer. */
        bool is_whole = strstr(identity, " seed=") != NULL || strstr(identity, " order=kept") != NULL ||
                        strstr(identity, " order=torch") != NULL;
        return is_whole ? dl_data_identity_number(identity, "items", 10) : 0;
    }
    uint64_t tokens = dl_data_identity_number(identity, "tokens", 10);
    uint64_t held_out = dl_data_identity_number(identity, "held_out", 10);
    uint64_t sequence = DL_MIN(dl_data_identity_number(identity, "sequence", 10), (uint64_t)UINT32_MAX);
    return sequence > 0 && tokens > held_out ? (tokens - held_out) / (sequence + 1) : 0;
}

struct gaps {
    uint64_t count, first;
};

static void add_gap(struct gaps *gaps, uint64_t first, uint64_t end, struct sy_range within)
{
    first = DL_MAX(first, within.first);
    end = DL_MIN(end, within.first + within.count);
    if (first < end) {
        gaps->count += end - first;
        gaps->first = DL_MIN(gaps->first, first);
    }
}

/* The positions of a range that are not counted. */
static struct gaps gaps_of(const struct sy_ledger *ledger, struct sy_range within)
{
    struct gaps gaps = {.first = UINT64_MAX};
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        for (uint32_t i = 0; holder->used && i < holder->open_count; i++) {
            const struct sy_open *open = &holder->open[i];
            if (open->state == SY_LEASE_HELD) {
                add_gap(&gaps, open->first + open->counted, open->first + open->count, within);
            }
        }
    }
    for (uint32_t i = 0; i < ledger->queue_count; i++) {
        add_gap(&gaps, ledger->queue[i].first, ledger->queue[i].first + ledger->queue[i].count, within);
    }
    add_gap(&gaps, ledger->positions, UINT64_MAX, within);
    return gaps;
}

struct dl_coverage sy_coverage_of(const struct sy_ledger *ledger, uint64_t items)
{
    uint64_t base = ledger->data_first;
    if (items == 0 || items > UINT64_MAX >> 8 || ledger->positions < base) {
        return (struct dl_coverage){0};
    }
    uint64_t leased = ledger->positions - base;
    struct gaps all = gaps_of(ledger, (struct sy_range){base, leased});
    uint64_t trained = leased - all.count, complete = (DL_MIN(all.first, ledger->positions) - base) / items;
    uint64_t lacking = gaps_of(ledger, (struct sy_range){base + complete * items, items}).count;
    uint64_t repeated = trained - complete * items - (items - lacking);
    struct dl_coverage coverage = {.items = items,
                                   .passes = (double)trained / (double)items,
                                   .pass = complete + 1,
                                   .missed = DL_MIN(lacking, repeated),
                                   .repeated = repeated};
    coverage.never_trained = complete > 0 ? 0 : coverage.missed;
    for (uint64_t p = 1; coverage.never_trained > 0 && p < PASSES_COMPARED && p * items < leased; p++) {
        uint64_t gaps = gaps_of(ledger, (struct sy_range){base + p * items, items}).count;
        coverage.never_trained = DL_MIN(coverage.never_trained, gaps);
    }
    return coverage;
}

struct dl_coverage sy_core_coverage(const struct sy_core *core, uint64_t items)
{
    return sy_coverage_of(&core->leases.ledger, items);
}
