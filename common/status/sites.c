/* Sums learners and shards into one row per site. */
#include "common/status/sites.h"

#include <string.h>

#include "common/mem.h"

/* Finds or inserts the row of `part`. The job's own sites come first, then the remote ones, each by name. */
static struct dl_site *row_of(struct dl_sites *sites, const struct dl_site *part)
{
    uint32_t at = 0;
    for (; at < sites->count; at++) {
        struct dl_site *row = &sites->items[at];
        int order =
            row->is_remote != part->is_remote ? row->is_remote - part->is_remote : strcmp(row->name, part->name);
        if (order == 0) {
            return row;
        }
        if (order > 0) {
            break;
        }
    }
    struct dl_site *items =
        sites->count < DL_SITES_MAX ? realloc(sites->items, (sites->count + 1) * sizeof *items) : NULL;
    if (items == NULL) {
        return NULL;
    }
    memmove(items + at + 1, items + at, (sites->count++ - at) * sizeof *items);
    sites->items = items;
    items[at] = (struct dl_site){.is_remote = part->is_remote};
    memcpy(items[at].name, part->name, sizeof part->name);
    return &items[at];
}

bool dl_sites_add(struct dl_sites *sites, const struct dl_site *part)
{
    struct dl_site *row = row_of(sites, part);
    if (row == NULL) {
        return sites->count == DL_SITES_MAX;
    }
    /* Links and traffic combine as they do between shards. The other fields count different learners here. */
    struct dl_site before = *row;
    dl_record_combine(&dl_site_record, row, part, 0);
    row->invited = before.invited + part->invited;
    row->connected = before.connected + part->connected;
    row->tokens_merged += part->tokens_merged;
    row->tokens_lost += part->tokens_lost;
    return true;
}

bool dl_sites_combine(struct dl_sites *sites, const struct dl_sites *shard)
{
    for (uint32_t i = 0; i < shard->count; i++) {
        struct dl_site *row = row_of(sites, &shard->items[i]);
        if (row == NULL) {
            return sites->count == DL_SITES_MAX;
        }
        row->connected = row->shards++ == 0 ? shard->items[i].connected : row->connected;
        dl_record_combine(&dl_site_record, row, &shard->items[i], 1.0 / row->shards);
    }
    return true;
}

double dl_sites_billed(const struct dl_sites *sites, bool with_remote)
{
    double bytes = 0;
    for (const struct dl_site *site = sites->items; site < sites->items + sites->count; site++) {
        bytes += !site->is_remote ? site->billed_bytes_per_hour : with_remote ? site->bytes_per_hour : 0;
    }
    return bytes;
}
