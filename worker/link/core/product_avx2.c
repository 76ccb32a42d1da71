/* The matrix product of product.h, compiled for AVX2. */
#ifdef __x86_64__
#pragma GCC target("avx2")
#define PRODUCT wk_product_avx2
#define LANES 8
#include "worker/link/core/product.inc"
#endif
