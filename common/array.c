/* Grows an array by doubling (see array.h). */
#include "common/array.h"

#include <stdint.h>
#include <string.h>

#include "common/mem.h"

#define CAPACITY_MIN ((size_t)4)

void *dl_array_grow(void *items, size_t *capacity, size_t needed, size_t item_bytes)
{
    size_t wanted = DL_MAX(DL_MAX(needed, 2 * *capacity), CAPACITY_MIN);
    bool is_possible = wanted <= UINT32_MAX && wanted <= SIZE_MAX / item_bytes; /* Many capacities have 32 bits. */
    char *grown = needed > *capacity && is_possible ? realloc(items, wanted * item_bytes) : NULL;
    if (grown == NULL) {
        return items;
    }
    memset(grown + *capacity * item_bytes, 0, (wanted - *capacity) * item_bytes);
    *capacity = wanted;
    return grown;
}
