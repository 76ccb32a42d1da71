/* dl_layout: how a model's tensors are cut into fragments.
 *
 * The same tensors and options give the same layout on every machine; `hash` says so. A fragment is an array of float32
 * in which its slices stand one after the other, each starting at a multiple of DL_BLOCK elements (the gap is zeros),
 * so that codec blocks and vectors never straddle two tensors.
 *
 * Weights are cut as if the model had no buffers, which then go to the end of the lightest fragments. So the fragments
 * of a learner that registers no buffers are prefixes of everybody else's.
 *
 * Pure. A layout is read-only once made; any thread. */
#ifndef DL_COMMON_TENSOR_LAYOUT_H
#define DL_COMMON_TENSOR_LAYOUT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"

#define DL_BLOCK 256           /* Elements in a codec block; slices start at multiples of it. */
#define DL_TENSOR_NAME_MAX 128 /* Bytes with the terminating zero. */
#define DL_TENSOR_RANK_MAX 4
#define DL_TENSORS_MAX 131072 /* A mixture of 61 layers with 256 experts has 47,000. */
#define DL_TENSOR_ELEMENTS_MAX (UINT64_C(1) << 40)
#define DL_LAYOUT_SLICES_MAX 1048576
#define DL_DESCRIPTION_BYTES_MAX (16u << 20) /* Limits the model description that travels with the tensor table. */

enum dl_tensor_role {
    DL_TENSOR_WEIGHT,
    DL_TENSOR_EMBEDDING, /* Input embedding and output head. */
    DL_TENSOR_BUFFER,    /* A statistic that no optimizer updates: averaged, without the outer optimizer. */
    DL_TENSOR_DISCRETE,  /* A buffer of counters, indices or flags: a merge takes one learner's values. */
};

struct dl_tensor {
    char name[DL_TENSOR_NAME_MAX];      /* Unique, not empty; [A-Za-z0-9._/-]. */
    uint32_t rank;                      /* 0: a scalar. */
    uint64_t shape[DL_TENSOR_RANK_MAX]; /* Row-major; every extent >= 1. */
    enum dl_tensor_role role;
    uint32_t layer; /* Depth, for layouts `layer` and `strided`: 0 embedding, 1..n blocks, n+1 head; 0 when unknown. */
    /* The tensor is a stack of so many experts' matrices; 0: it is not. Only learners know this: it is not encoded. */
    uint32_t experts;
};

struct dl_slice {
    uint32_t tensor;          /* Index into the layout's tensors. */
    uint64_t tensor_offset;   /* Elements from the tensor's start; a multiple of its row length. */
    uint64_t count;           /* Elements. */
    uint64_t fragment_offset; /* Elements from the fragment's start; a multiple of DL_BLOCK. */
};

struct dl_fragment {
    uint32_t first_slice; /* Into the layout's slices. */
    uint32_t slice_count;
    uint64_t elements;        /* Parameters. */
    uint64_t padded_elements; /* Length of the fragment's array: a multiple of DL_BLOCK. */
    uint64_t padded_weights;  /* Length of its part before the first buffer. */
};

struct dl_layout {
    enum dl_layout_kind kind;
    uint32_t tensor_count, slice_count, fragment_count;
    struct dl_tensor *tensors; /* In the caller's order. */
    struct dl_slice *slices;   /* Grouped by fragment; within one by (is a buffer, tensor, offset). */
    struct dl_fragment *fragments;
    uint64_t elements;            /* Elements of the whole model. */
    uint64_t padded_elements_max; /* The largest fragment's. */
    uint64_t hash;                /* Over kind, fragment count, tensors, slices. */
};

static inline bool dl_fragment_has_buffers(const struct dl_fragment *fragment)
{
    return fragment->padded_weights < fragment->padded_elements;
}

/* Elements of one tensor. */
uint64_t dl_tensor_elements(const struct dl_tensor *tensor);

static inline bool dl_tensor_is_buffer(const struct dl_tensor *tensor)
{
    return tensor->role == DL_TENSOR_BUFFER || tensor->role == DL_TENSOR_DISCRETE;
}

/* Whether DL_RULE_ORTHOGONAL orthogonalizes the tensor: a weight with several rows and columns, but no embedding. */
static inline bool dl_tensor_is_matrix(const struct dl_tensor *tensor)
{
    return tensor->role == DL_TENSOR_WEIGHT && tensor->rank >= 2 && tensor->shape[0] > 1 &&
           dl_tensor_elements(tensor) > tensor->shape[0];
}

/* DL_OK when every tensor is valid and names are unique; DL_EINVAL names the first that is not. */
DL_MUST_CHECK enum dl_rc dl_tensors_check(const struct dl_tensor *tensors, uint32_t tensor_count, struct dl_err *err);

/* Cuts `tensors` into `fragment_count` fragments (1 .. DL_SPEC_FRAGMENTS_MAX).
 *   balanced  tensors larger than the mean fragment are split by rows (a row: the last dimension), then greedy bin
 * packing (descending size into the lightest fragment; ties by name, then fragment index). Where that leaves the
 * largest fragment more than 3 % above the mean, the limit is halved until it does not, down to 1/32 of the mean.
 *   tensor    the same without splitting.
 *   layer     consecutive layers stay together, so that the largest fragment is as small as possible.
 *   strided   the l-th layer that occurs goes to fragment l mod P.
 * A fragment never ends up empty: DL_EINVAL says the largest count that works. Copies the tensors; dl_layout_free
 * releases. */
DL_MUST_CHECK enum dl_rc dl_layout_new(const struct dl_tensor *tensors, uint32_t tensor_count, uint32_t fragment_count,
                                       enum dl_layout_kind kind, struct dl_layout **out, struct dl_err *err);
/* The layout that a job with these settings gives `tensors`. Matrices orthogonalize better whole. So if the job leaves
 * that open, a small model gets the kind `tensor`, and only as many fragments as it fills, but `fragments_min` at
 * least. Older learners follow both choices. */
DL_MUST_CHECK enum dl_rc dl_layout_for_job(const struct dl_sync_spec *sync, const struct dl_tensor *tensors,
                                           uint32_t tensor_count, uint32_t fragments_min, struct dl_layout **out,
                                           struct dl_err *err);
/* How many of the layout's fragments a shard holds: shard, shard + shards, ... */
static inline uint32_t dl_layout_shard_fragments(const struct dl_layout *layout, uint32_t shard, uint32_t shards)
{
    return (layout->fragment_count - shard + shards - 1) / shards;
}
void dl_layout_free(struct dl_layout *layout); /* NULL is fine. */

/* DL_OK when both have equal hashes; else DL_EINVAL, the text naming the first tensor that differs and how. */
DL_MUST_CHECK enum dl_rc dl_layout_compare(const struct dl_layout *ours, const struct dl_layout *theirs,
                                           struct dl_err *err);

/* The tensors as inert bytes for the wire and files, and back (validated, sizes capped before allocation).
 * Little-endian: format u8 (1), count u32; then each: name bytes u8, name, role u8, rank u8, layer u32, extents u64.
 * Decoding refuses what dl_tensors_check refuses, and bytes that are left over: DL_EPROTO. Caller frees *out. */
DL_MUST_CHECK enum dl_rc dl_tensors_encode(const struct dl_tensor *tensors, uint32_t tensor_count, uint8_t **out,
                                           size_t *size, struct dl_err *err);
DL_MUST_CHECK enum dl_rc dl_tensors_decode(const uint8_t *bytes, size_t size, struct dl_tensor **out,
                                           uint32_t *tensor_count, struct dl_err *err);

struct dl_bytes_view { /* Borrowed bytes. */
    const uint8_t *bytes;
    size_t size;
};

/* Appends a model description (description.h) and its size (u32) to an encoded table, whose format becomes 2. Decoding
 * skips the description, so it has no part in the layout's hash. An empty one changes nothing. */
DL_MUST_CHECK enum dl_rc dl_tensors_describe(uint8_t **table, size_t *size, struct dl_bytes_view description,
                                             struct dl_err *err);
/* The description in an encoded table; its size is 0 when there is none. */
struct dl_bytes_view dl_tensors_description(const uint8_t *table, size_t size);

/* Copies fragment `index` between whole tensors (`tensors[i]` is tensor i's float32 array) and a padded fragment array;
 * gather writes zeros into the gaps, scatter leaves them alone. */
void dl_layout_gather(const struct dl_layout *layout, uint32_t index, float *const *tensors, float *fragment);
void dl_layout_scatter(const struct dl_layout *layout, uint32_t index, const float *fragment, float *const *tensors);

#endif
