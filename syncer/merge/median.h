/* Order statistics. Pure, allocates nothing. */
#ifndef DL_SYNCER_MERGE_MEDIAN_H
#define DL_SYNCER_MERGE_MEDIAN_H

#include <stdint.h>

void sy_sort(double *values, uint32_t count);
/* The value at index `rank` if they were sorted, in linear time; 0 of none. It reorders them. */
double sy_select(double *values, uint32_t count, uint32_t rank);
/* Selects the middle value, or the lower of the middle two. */
double sy_median(double *values, uint32_t count);

#endif
