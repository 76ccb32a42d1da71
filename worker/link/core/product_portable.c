/* The matrix product of product.h, compiled for any processor. */
#define PRODUCT wk_product_portable
#define LANES 4
#include "worker/link/core/product.inc"
