/* sim_world: what must hold across all cores. */
#include <stdlib.h>
#include <string.h>

#include "common/array.h"
#include "common/mem.h"
#include "sim/state.h"

uint32_t sim_ledger_incarnation(struct sim_world *world, uint64_t nonce)
{
    if (!dl_array_reserve(world->incarnations, world->incarnation_capacity, world->incarnation_count + 1)) {
        sim_fail(world, "no memory for the ledger");
        return 0;
    }
    struct sim_incarnation *added = &world->incarnations[world->incarnation_count];
    memset(added, 0, sizeof *added);
    added->nonce = nonce;
    return world->incarnation_count++;
}

struct sim_incarnation *sim_ledger_find(struct sim_world *world, uint64_t nonce)
{
    for (uint32_t i = world->incarnation_count; i-- > 0;) {
        if (world->incarnations[i].nonce == nonce) {
            return &world->incarnations[i];
        }
    }
    return NULL;
}

/* A push has become part of a durable version. */
void sim_ledger_merge(struct sim_world *world, uint32_t fragment, uint64_t nonce, const struct dl_wire_push *push)
{
    struct sim_incarnation *who = sim_ledger_find(world, nonce);
    if (who == NULL) {
        sim_fail(world, "fragment %u: merged a push of nobody", fragment);
        return;
    }
    if (push->facts.base_version <= who->merged_base[fragment]) {
        sim_fail(world, "fragment %u: base %llu merged again, after %llu", fragment,
                 (unsigned long long)push->facts.base_version, (unsigned long long)who->merged_base[fragment]);
    }
    who->merged_base[fragment] = push->facts.base_version;
    who->merged_tokens[fragment] += push->facts.tokens;
    if (who->merged_tokens[fragment] > who->tokens) {
        sim_fail(world, "fragment %u: %llu tokens merged of an incarnation that trained on %llu", fragment,
                 (unsigned long long)who->merged_tokens[fragment], (unsigned long long)who->tokens);
    }
}

static uint64_t *content_of(struct sim_world *world, uint32_t fragment, uint64_t version)
{
    if (!dl_array_reserve(world->contents[fragment], world->content_capacity[fragment], version + 1)) {
        sim_fail(world, "no memory for the ledger");
        return NULL;
    }
    return &world->contents[fragment][version];
}

void sim_ledger_take_over(struct sim_world *world, uint32_t fragment, uint64_t version)
{
    uint64_t *known = content_of(world, fragment, version);
    if (known != NULL) { /* An earlier attempt may have stored versions, but has sent none. */
        memset(known, 0, (world->content_capacity[fragment] - version) * sizeof *known);
        known[-1] = 1;
    }
    for (uint32_t i = 0; i < world->incarnation_count; i++) {
        world->incarnations[i].merged_tokens[fragment] = 0;
    }
}

void sim_ledger_content(struct sim_world *world, uint32_t fragment, uint64_t version, uint64_t content, bool is_new)
{
    uint64_t *known = content_of(world, fragment, version);
    if (known == NULL) {
        return;
    }
    if (is_new && (*known != 0 || (version > 1 && known[-1] == 0))) {
        sim_fail(world, "fragment %u: version %llu made %s", fragment, (unsigned long long)version,
                 *known != 0 ? "twice" : "before the one below it");
    }
    if (!is_new && *known != content) {
        sim_fail(world, "fragment %u: a learner holds another content of version %llu", fragment,
                 (unsigned long long)version);
    }
    *known = content;
}
