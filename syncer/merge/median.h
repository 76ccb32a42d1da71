/* sy_median: the middle one of some values. Pure, allocates nothing. */
#ifndef DL_SYNCER_MERGE_MEDIAN_H
#define DL_SYNCER_MERGE_MEDIAN_H

#include <stdbool.h>
#include <stdint.h>

/* Sorts the values, and returns the middle one; 0 of none. With an even count that is the mean of the middle two, or
 * the lower of them. */
double sy_median(double *values, uint32_t count, bool lower);
/* The value at index `rank` if they were sorted, in linear time; 0 of none. It reorders them. */
double sy_select(double *values, uint32_t count, uint32_t rank);

#endif
