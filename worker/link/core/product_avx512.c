/* The matrix product of product.h, compiled for AVX-512. */
#ifdef __x86_64__
#pragma GCC target("avx512f")
#define PRODUCT wk_product_avx512
#define LANES 16
#include "worker/link/core/product.inc"
#endif
