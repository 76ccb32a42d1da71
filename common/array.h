/* Arrays that grow on the heap. The caller keeps the pointer, the count and the capacity, and bounds the count. */
#ifndef DL_COMMON_ARRAY_H
#define DL_COMMON_ARRAY_H

#include <stdbool.h>
#include <stddef.h>

/* Makes room for `needed` elements in `items`, and updates `items` and `capacity`. New elements are zeroed. False: no
 * memory, and nothing has changed. */
#define dl_array_reserve(items, capacity, needed)                                                                      \
    ({                                                                                                                 \
        size_t capacity_ = (capacity), needed_ = (needed);                                                             \
        (items) = dl_array_grow((items), &capacity_, needed_, sizeof(__typeof__(*(items))));                           \
        (capacity) = (__typeof__(capacity))capacity_;                                                                  \
        capacity_ >= needed_;                                                                                          \
    })

/* For dl_array_reserve. Returns the array's new address, or its old one if it cannot or need not grow. */
void *dl_array_grow(void *items, size_t *capacity, size_t needed, size_t item_bytes);

#endif
