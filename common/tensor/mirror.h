/* dl_mirror: quantized updates with error feedback, shared by the syncer, the learner and replay.
 *
 * The syncer keeps a mirror of a slow learner's base copy and sends quantize(version - mirror). Both sides add the
 * decoded difference, so their copies keep equal bits, and the quantization error goes into the next difference. The
 * first update quantizes the values themselves. Blocks are independent. Pure; any thread. */
#ifndef DL_COMMON_TENSOR_MIRROR_H
#define DL_COMMON_TENSOR_MIRROR_H

#include "common/tensor/codec.h"

/* Encodes `version`, or its difference from `mirror` unless that is NULL. */
static inline void dl_mirror_encode(struct dl_encoder encoder, const float *version, const float *mirror, size_t blocks,
                                    uint8_t *out)
{
    const struct dl_encoded base = {DL_CODEC_NONE, mirror != NULL ? (const uint8_t *)version : NULL};
    dl_codec_encode_with(encoder, base, mirror != NULL ? mirror : version, blocks, out);
}

/* Advances a mirror or a base copy by the bytes of dl_mirror_encode. */
static inline void dl_mirror_advance(struct dl_encoded update, bool is_difference, size_t blocks, float *copy)
{
    (is_difference ? dl_codec_decode_add : dl_codec_decode)(update.codec, update.bytes, blocks, copy);
}

#endif
