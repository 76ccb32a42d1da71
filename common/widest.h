/* DL_WIDEST compiles a function for several vector widths, of which the loader picks the widest that the CPU has.
 * Its loops must have no sums over elements, so that every width gives the same bits. */
#ifndef DL_COMMON_WIDEST_H
#define DL_COMMON_WIDEST_H

#if defined(__x86_64__) && !defined(__SANITIZE_THREAD__) && !defined(__clang__)
#define DL_WIDEST __attribute__((target_clones("avx512f", "avx2", "default")))
#else
#define DL_WIDEST
#endif

#endif
