/* The inner loops of the merge, which exist once per instruction set; for tiles.c alone. A block has
 * DL_BLOCK elements. */
#ifndef DL_SYNCER_MERGE_KERNELS_H
#define DL_SYNCER_MERGE_KERNELS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define SY_GROUP_MAX 8 /* Pushes of one codec that are read at the same time, while their sum stays in registers. */

/* Constants of the outer step, in float32. */
struct sy_outer_factors {
    float rate;                  /* lr; adamw: lr / (1 - beta1^t). */
    float keep;                  /* 1 - lr * weight decay. */
    float beta1, one_less_beta1; /* nesterov: momentum. */
    float beta2, one_less_beta2;
    float root_correction; /* adamw: 1 / sqrt(1 - beta2^t). */
    float epsilon;
    float boost, release, decay; /* See struct sy_momentum; `release` is gain * (1 - decay). */
};

/* sums = sums + (sum over m of factors[m] * decoded(sources[m])), added in this order; without `adds` the sums start at
 * zero. `count` is at least 1.
 *
 * Meanwhile the same blocks of `ahead` are fetched into the cache (NULL: nothing). The outer step reads them next, and
 * need not wait for memory then, since decoding keeps the processor busy anyway. */
#define SY_AHEAD 3
struct sy_ahead {
    const void *array;
    size_t block_bytes; /* 0: there is no array. */
};
typedef void (*sy_accumulate_fn)(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count,
                                 size_t blocks, bool adds, const struct sy_ahead ahead[SY_AHEAD]);

/* Takes the outer step. The outer gradient is gain * values; `values` becomes the new Theta, and the moments
 * are updated in place. */
typedef void (*sy_outer_fn)(const struct sy_outer_factors *factors, float gain, const float *theta, float *values,
                            float *first, float *second, size_t blocks);

struct sy_merge_kernels {
    sy_accumulate_fn accumulate[5]; /* Indexed by enum dl_codec. */
    sy_outer_fn outer[4];           /* Indexed by enum dl_outer_type. */
    sy_outer_fn scheduled;          /* The step of DL_RULE_ORTHOGONAL. */
    /* Copies to memory without filling the caches; `to` is aligned to 64 bytes. Other threads see the
     * result after `fence`. */
    void (*stream)(float *to, const float *from, size_t blocks);
    void (*fence)(void);
};

extern const struct sy_merge_kernels sy_merge_portable;
#ifdef __x86_64__
extern const struct sy_merge_kernels sy_merge_avx2, sy_merge_avx512;
#endif

#endif
