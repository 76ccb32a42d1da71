/* sy_direction: a small sketch of where a push points. The core compares sketches to find learners that pull the model
 * another way than the others (syncer/core/trust/guard.h).
 *
 * Comparing whole pushes would mean to read each of them again for every other one. So a sketch keeps SY_DIRECTION of a
 * push's elements, the same ones for all pushes of a fragment, and the cosine between two sketches comes close to that
 * between the pushes. Pure; gives the same bits on every machine. */
#ifndef DL_SYNCER_MERGE_DIRECTION_H
#define DL_SYNCER_MERGE_DIRECTION_H

#include <stdint.h>

#include "common/tensor/codec.h"
#include "common/tensor/layout.h"

/* Elements in a sketch. The cosine between the sketches of unrelated pushes is within 1 / sqrt(512) of 0 in two of
 * three cases. */
#define SY_DIRECTION 512

struct sy_direction {
    int8_t values[SY_DIRECTION]; /* In units of 1/32 of the elements' root mean square; cut at 127. */
};

/* Makes the sketch of an encoded push. `seed` chooses the elements. It is the same for all pushes of a job, and
 * learners must not know it: they could behave well in these elements and badly elsewhere. Buffers and padding
 * count as zeros. */
void sy_direction_take(enum dl_codec codec, const uint8_t *encoded, const struct dl_layout *layout, uint32_t fragment,
                       uint64_t seed, struct sy_direction *out);
/* Makes the sketch of a site's sum the mean of its pushes' sketches, given its spread. */
void sy_direction_shorten(struct sy_direction *direction, double spread);

#endif
