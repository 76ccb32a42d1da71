/* XXH3 compiled for one instruction set; for hash*.c alone. HASH(name) gives the functions' names. */
#define XXH_INLINE_ALL
#include "common/hash/hash_impl.h"

#include <assert.h>
#include <xxhash.h>

static_assert(sizeof(XXH3_state_t) <= sizeof(struct dl_hash_stream), "the stream holds XXH3's state");

static uint64_t hash_whole(const void *bytes, size_t size, uint64_t seed)
{
    return XXH3_64bits_withSeed(bytes, size, seed);
}

static void stream_init(struct dl_hash_stream *stream, uint64_t seed)
{
    XXH3_state_t *state = (XXH3_state_t *)(void *)stream;
    XXH3_INITSTATE(state); /* Otherwise the reset may trust what the memory held before. */
    XXH_errorcode code = XXH3_64bits_reset_withSeed(state, seed);
    assert(code == XXH_OK);
}

static void stream_add(struct dl_hash_stream *stream, const void *bytes, size_t size)
{
    XXH_errorcode code = XXH3_64bits_update((XXH3_state_t *)(void *)stream, bytes, size);
    assert(code == XXH_OK);
}

static uint64_t stream_result(const struct dl_hash_stream *stream)
{
    return XXH3_64bits_digest((const XXH3_state_t *)(const void *)stream);
}

const struct dl_hash_impl HASH_IMPL = {hash_whole, stream_init, stream_add, stream_result};
