/* Sums learners and shards into one row per site, and converts the rows to and from JSON. */
#include "common/status/sites.h"

#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"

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

static double slower(double a, double b)
{
    return a > 0 && b > 0 ? DL_MIN(a, b) : DL_MAX(a, b);
}

static void add_traffic(struct dl_site *row, const struct dl_site *part)
{
    row->up_bytes_per_second = slower(row->up_bytes_per_second, part->up_bytes_per_second);
    row->down_bytes_per_second = slower(row->down_bytes_per_second, part->down_bytes_per_second);
    row->rtt_seconds = DL_MAX(row->rtt_seconds, part->rtt_seconds);
    row->bytes_in += part->bytes_in;
    row->bytes_out += part->bytes_out;
}

bool dl_sites_add(struct dl_sites *sites, const struct dl_site *part)
{
    struct dl_site *row = row_of(sites, part);
    if (row == NULL) {
        return sites->count == DL_SITES_MAX;
    }
    add_traffic(row, part);
    row->invited += part->invited;
    row->connected += part->connected;
    row->tokens_merged += part->tokens_merged;
    row->tokens_lost += part->tokens_lost;
    return true;
}

bool dl_sites_combine(struct dl_sites *sites, const struct dl_sites *shard)
{
    for (uint32_t i = 0; i < shard->count; i++) {
        const struct dl_site *part = &shard->items[i];
        struct dl_site *row = row_of(sites, part);
        if (row == NULL) {
            return sites->count == DL_SITES_MAX;
        }
        add_traffic(row, part);
        row->shards++;
        row->invited = DL_MAX(row->invited, part->invited);
        row->connected = row->shards == 1 ? part->connected : DL_MIN(row->connected, part->connected);
        row->tokens_merged += (part->tokens_merged - row->tokens_merged) / row->shards;
        row->tokens_lost += (part->tokens_lost - row->tokens_lost) / row->shards;
    }
    return true;
}

bool dl_sites_parse(struct dl_sites *sites, const cJSON *array)
{
    for (const cJSON *item = cJSON_IsArray(array) ? array->child : NULL; item != NULL; item = item->next) {
        struct dl_site site = {.is_remote = dl_json_bool(item, "remote", false),
                               .invited = dl_json_u32(item, "invited", 0),
                               .connected = dl_json_u32(item, "connected", 0),
                               .up_bytes_per_second = dl_json_double(item, "upBytesPerSecond", 0),
                               .down_bytes_per_second = dl_json_double(item, "downBytesPerSecond", 0),
                               .rtt_seconds = dl_json_double(item, "rttSeconds", 0),
                               .bytes_in = dl_json_u64(item, "bytesIn", 0),
                               .bytes_out = dl_json_u64(item, "bytesOut", 0),
                               .tokens_merged = dl_json_double(item, "tokensMerged", 0),
                               .tokens_lost = dl_json_double(item, "tokensLost", 0)};
        snprintf(site.name, sizeof site.name, "%s", dl_json_text(item, "site", ""));
        if (!dl_sites_add(sites, &site)) {
            return false;
        }
    }
    return true;
}

void dl_sites_put(const struct dl_sites *sites, const char *key, struct dl_json_out *out)
{
    dl_json_array_begin(out, key);
    for (uint32_t i = 0; i < sites->count; i++) {
        const struct dl_site *site = &sites->items[i];
        dl_json_object_begin(out, NULL);
        dl_json_put_text(out, "site", site->name);
        dl_json_put_bool(out, "remote", site->is_remote);
        dl_json_put_u64(out, "invited", site->invited);
        dl_json_put_u64(out, "connected", site->connected);
        dl_json_put_rounded(out, "upBytesPerSecond", site->up_bytes_per_second);
        dl_json_put_rounded(out, "downBytesPerSecond", site->down_bytes_per_second);
        dl_json_put_rounded(out, "rttSeconds", site->rtt_seconds);
        dl_json_put_u64(out, "bytesIn", site->bytes_in);
        dl_json_put_u64(out, "bytesOut", site->bytes_out);
        dl_json_put_double(out, "tokensMerged", site->tokens_merged);
        dl_json_put_double(out, "tokensLost", site->tokens_lost);
        dl_json_put_rounded(out, "mergedShare", dl_merged_share(site->tokens_merged, site->tokens_lost));
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}
