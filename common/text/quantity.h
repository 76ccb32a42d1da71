/* dl_quantity: numbers as people write them: "2.4M", "7B", "90s", "5min", "2y". Pure. */
#ifndef DL_COMMON_QUANTITY_H
#define DL_COMMON_QUANTITY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Decimal digits and nothing else, up to `most`. */
bool dl_whole_parse(const char *text, uint64_t most, uint64_t *out);
/* A count: a number with k, M, B or G (10^9 both), T or nothing behind it. False: it is none,
 * negative, or not finite. */
bool dl_count_parse(const char *text, double *out);
/* Seconds: a number with ms, s, min or m, h, d, w or y behind it; without a unit seconds. */
bool dl_seconds_parse(const char *text, double *out);

#define DL_QUANTITY_MAX 32
/* The other way round, with three digits: "2.4M", "5 min". Returns `out`. */
const char *dl_count_text(double count, char out[DL_QUANTITY_MAX]);
const char *dl_seconds_text(double seconds, char out[DL_QUANTITY_MAX]);

#endif
