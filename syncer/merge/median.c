/* The median, for the decisions of the core and for the merge. */
#include "syncer/merge/median.h"

/* Shell sort: the C library's qsort may allocate. */
void sy_sort(double *values, uint32_t count)
{
    for (uint32_t gap = count / 2; gap > 0; gap /= 2) {
        for (uint32_t i = gap; i < count; i++) {
            double value = values[i];
            uint32_t at = i;
            for (; at >= gap && values[at - gap] > value; at -= gap) {
                values[at] = values[at - gap];
            }
            values[at] = value;
        }
    }
}

double sy_median(double *values, uint32_t count)
{
    return count > 0 ? sy_select(values, count, (count - 1) / 2) : 0;
}

double sy_select(double *values, uint32_t count, uint32_t rank)
{
    for (int64_t low = 0, high = (int64_t)count - 1; low < high;) {
        double pivot = values[rank];
        int64_t left = low, right = high;
        while (left <= right) {
            if (values[left] < pivot) {
                left++;
            } else if (pivot < values[right]) {
                right--;
            } else {
                double value = values[left];
                values[left++] = values[right];
                values[right--] = value;
            }
        }
        low = right < rank ? left : low;
        high = rank < left ? right : high;
    }
    return count > 0 ? values[rank] : 0;
}
