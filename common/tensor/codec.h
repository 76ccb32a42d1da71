/* dl_codec: how float32 arrays travel.
 *
 * none: float32, 4 bytes an element. bf16: round to nearest even, 2 bytes. int8, int4: blocks of DL_BLOCK elements,
 * each block a float32 scale followed by 256 signed bytes, or by 128 bytes in which byte i holds element i in its low
 * nibble and element i + 128 in its high one (two's complement, -7..7). Arrays are whole blocks, so encoded bytes can
 * be produced and consumed block by block. All little-endian; arrays need no alignment.
 *
 * scale = largest magnitude / 127 (int8) or / 7 (int4); q = round to nearest even of x * (127 or 7 / largest
 * magnitude). A block whose largest magnitude is below 2^-100 encodes as zeros.
 *
 * int2: each block holds two bfloat16 magnitudes, low then high, followed by 64 bytes. Bits 2k and 2k + 1 of byte i
 * hold element i + 64k: the first selects the high magnitude, the second negates. codec_int2.inc fits the magnitudes.
 *
 * Every codec keeps a zero, so that a weight that no learner changes stays as it is.
 *
 * Run-time choice between AVX-512, AVX2 and portable code with equal bits (common/isa.h). Pure; any thread; no
 * allocation. */
#ifndef DL_COMMON_TENSOR_CODEC_H
#define DL_COMMON_TENSOR_CODEC_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/spec/spec.h"
#include "common/tensor/layout.h"

/* Encoded bytes of one block of DL_BLOCK elements: 1024, 512, 260, 132, 68. */
size_t dl_codec_block_bytes(enum dl_codec codec);

/* Encoded bytes of `padded_elements` (a multiple of DL_BLOCK). */
uint64_t dl_codec_bytes(enum dl_codec codec, uint64_t padded_elements);

/* Encodes `blocks` blocks of `values`. Non-finite input encodes so that decoding gives a non-finite value again (in the
 * quantised codecs by a NaN scale), so that a receiver can see and refuse it. */
void dl_codec_encode(enum dl_codec codec, const float *values, size_t blocks, uint8_t *out);

/* Encodes base - theta (the delta that a push carries) in one pass. The base's values are those that `base` decodes to:
 * as an update brought them, in whatever codec. */
struct dl_encoded {
    enum dl_codec codec;
    const uint8_t *bytes;
};
void dl_codec_encode_delta(enum dl_codec codec, struct dl_encoded base, const float *theta, size_t blocks,
                           uint8_t *out);

/* Before merge rule 6, int2 gave a zero the low magnitude. Older jobs and tapes depend on those bits. */
struct dl_encoder {
    enum dl_codec codec;
    bool fills_zeros;
};
/* dl_codec_encode_delta, or dl_codec_encode if `base` is {DL_CODEC_NONE, NULL}. */
void dl_codec_encode_with(struct dl_encoder encoder, struct dl_encoded base, const float *values, size_t blocks,
                          uint8_t *out);

void dl_codec_decode(enum dl_codec codec, const uint8_t *encoded, size_t blocks, float *values);

/* Adds the decoded elements to `values`. */
void dl_codec_decode_add(enum dl_codec codec, const uint8_t *encoded, size_t blocks, float *values);

/* Returns the float32 bits of an int2 element, given the first four bytes of its block and its code in bits 0 and 1. */
static inline uint32_t dl_codec_int2_bits(uint32_t levels, uint32_t code)
{
    return ((code & 1) != 0 ? levels & 0xffff0000 : levels << 16) ^ (code & 2) << 30;
}

/* The first `count` elements (the last block need not be whole), to memory that nobody reads soon: past the caches
 * (common/copy.h). */
void dl_codec_decode_past(struct dl_encoded encoded, size_t count, float *values);

/* Sum of squares of the decoded values, added to `before`: float32 within a block in a fixed order (exact in
 * int8 and int4), blocks added one after the other in double. So a slice may be summed as its chunks arrive,
 * `before` carrying the sum so far, and the result has the same bits for every way of cutting it into whole blocks. Any
 * non-finite element makes the result non-finite; so does a magnitude beyond 1.8e19, whose square leaves float32. */
double dl_codec_sum_squares(enum dl_codec codec, const uint8_t *encoded, size_t blocks, double before);

#endif
