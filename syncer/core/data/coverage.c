/* Pass p consists of the ledger's positions from p x items on. Positions that are leased or queued are its gaps.
 *
 * A stream of parts leaves most of each part's span empty, and the ledger does not know how much. There every part is
 * taken to be as long as the longest one so far, and the empty positions are left out before counting. */
#include "syncer/core/data/coverage.h"

#include <stdlib.h>
#include <string.h>

#include "common/data_identity.h"
#include "common/mem.h"
#include "syncer/core/members/admission.h"
#include "syncer/core/state.h"

#define PASSES_COMPARED 64                  /* Looking at fewer passes only loosens the bound `never_trained`. */
#define BLOCK_ITEMS_MAX (UINT64_C(1) << 20) /* Identities are untrusted. */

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

uint64_t sy_coverage_block(const char *identity)
{
    if (strncmp(identity, "parts=", 6) == 0) {
        uint64_t batch = DL_MIN(dl_data_identity_number(identity, "batch_size", 10), BLOCK_ITEMS_MAX);
        return DL_MIN(batch * DL_MIN(dl_data_identity_number(identity, "ranks", 10), BLOCK_ITEMS_MAX), BLOCK_ITEMS_MAX);
    }
    const char *lanes = strncmp(identity, "layout=", 7) == 0 ? strchr(identity, 'x') : NULL;
    const char *block = lanes != NULL ? strchr(lanes + 1, 'x') : NULL;
    return block != NULL ? DL_MIN((uint64_t)strtoull(block + 1, NULL, 10), BLOCK_ITEMS_MAX) : 0;
}

/* How many positions with data lie between the data's first position and `position`. */
static uint64_t data_before(const struct sy_ledger *ledger, uint64_t part, uint64_t position)
{
    uint64_t offset = position - DL_MIN(position, ledger->data_first), span = ledger->span;
    return span == 0 ? offset : offset / span * DL_MIN(part, span) + DL_MIN(offset % span, part);
}

/* The uncounted data in the range `within`. Everything is measured as by data_before. */
struct gaps {
    struct sy_range within;
    uint64_t count, first;
};

static void add_gap(struct gaps *gaps, uint64_t first, uint64_t end)
{
    first = DL_MAX(first, gaps->within.first);
    end = DL_MIN(end, gaps->within.first + gaps->within.count);
    if (first < end) {
        gaps->count += end - first;
        gaps->first = DL_MIN(gaps->first, first);
    }
}

static struct gaps gaps_of(const struct sy_ledger *ledger, uint64_t part, struct sy_range within)
{
    struct gaps gaps = {.within = within, .first = UINT64_MAX};
    for (uint32_t h = 0; h < ledger->holders_end; h++) {
        const struct sy_holder *holder = &ledger->holders[h];
        for (uint32_t i = 0; holder->used && i < holder->open_count; i++) {
            const struct sy_open *open = &holder->open[i];
            if (open->state == SY_LEASE_HELD) {
                add_gap(&gaps, data_before(ledger, part, open->first + open->counted),
                        data_before(ledger, part, open->first + open->count));
            }
        }
    }
    for (const struct sy_range *range = ledger->queue; range < ledger->queue + ledger->queue_count; range++) {
        add_gap(&gaps, data_before(ledger, part, range->first), data_before(ledger, part, range->first + range->count));
    }
    add_gap(&gaps, data_before(ledger, part, ledger->positions), UINT64_MAX);
    return gaps;
}

struct dl_coverage sy_coverage_of(const struct sy_ledger *ledger, struct sy_pass_shape shape)
{
    uint64_t part = shape.part, leased = data_before(ledger, part, ledger->positions);
    uint64_t length = shape.length > UINT64_MAX >> 8 ? 0 : data_before(ledger, part, ledger->data_first + shape.length);
    if (length == 0 || shape.block == 0 || DL_MAX(length, leased) > UINT64_MAX / shape.block) {
        return (struct dl_coverage){0};
    }
    struct gaps all = gaps_of(ledger, part, (struct sy_range){0, leased});
    uint64_t trained = leased - all.count, complete = DL_MIN(all.first, leased) / length;
    uint64_t lacking = gaps_of(ledger, part, (struct sy_range){complete * length, length}).count;
    uint64_t repeated = trained - complete * length - (length - lacking), missed = DL_MIN(lacking, repeated);
    uint64_t never_trained = complete > 0 ? 0 : missed;
    for (uint64_t p = 1; never_trained > 0 && p < PASSES_COMPARED && p * length < leased; p++) {
        never_trained = DL_MIN(never_trained, gaps_of(ledger, part, (struct sy_range){p * length, length}).count);
    }
    return (struct dl_coverage){.items = length * shape.block,
                                .passes = (double)trained / (double)length,
                                .pass = complete + 1,
                                .missed = missed * shape.block,
                                .repeated = repeated * shape.block,
                                .never_trained = never_trained * shape.block};
}

struct dl_coverage sy_core_coverage(const struct sy_core *core, uint64_t reported_items)
{
    const struct sy_passes *passes = &core->leases.passes;
    const char *identity = sy_core_data_identity(core);
    uint64_t items = sy_coverage_items(identity), block = sy_coverage_block(identity);
    struct sy_pass_shape shape = {.length = items > 0 ? items : reported_items, .block = 1};
    if (block > 0) {
        shape = (struct sy_pass_shape){.length = passes->length, .part = passes->part_used, .block = block};
    }
    return sy_coverage_of(&core->leases.ledger, shape);
}
