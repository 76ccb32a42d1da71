/* The table of this shard's fragments. */
#include "syncer/server/fragments.h"

#include <stdlib.h>

bool sy_fragments_open(struct sy_server *server)
{
    struct sy_fragments *fragments = server->fragments;
    uint32_t shard = server->options->shard, shards = server->spec->syncer.shards;
    fragments->count = fragments->capacity = (server->spec->sync.fragments - shard + shards - 1) / shards;
    fragments->held = calloc(fragments->capacity, sizeof *fragments->held);
    for (uint32_t i = 0; fragments->held != NULL && i < fragments->capacity; i++) {
        fragments->held[i].fragment = shard + i * shards;
    }
    return fragments->held != NULL;
}

void sy_fragments_close(struct sy_server *server)
{
    dl_layout_free(server->fragments->layout);
    free(server->fragments->held);
}

void sy_fragments_set_layout(struct sy_server *server, struct dl_layout *layout)
{
    struct sy_fragments *fragments = server->fragments;
    dl_layout_free(fragments->layout);
    fragments->layout = layout;
    if (layout != NULL) {
        fragments->count = dl_layout_shard_fragments(layout, server->options->shard, server->spec->syncer.shards);
    }
}

bool sy_has_weights(const struct sy_server *server)
{
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        if (server->fragments->held[i].frames == NULL) {
            return false;
        }
    }
    return true;
}
