/* Maps and unmaps spare memory in slices, since each call blocks other threads that map memory (see spare.h). */
#include "worker/link/peers/spare.h"

#include <string.h>
#include <sys/mman.h>

#include "common/mem.h"
#include "common/os/compat.h"
#include "common/os/machine.h"

#define SLICE_BYTES ((uint64_t)16 << 20) /* A multiple of the size of huge pages. */

bool wk_spare_fits(uint64_t bytes)
{
    return bytes <= dl_machine_memory() / 2;
}

enum dl_rc wk_spare_map(uint64_t bytes, uint8_t **out, struct dl_err *err)
{
    /* Large pages make the trainer's pass over it a third shorter. */
    uint8_t *data = wk_spare_fits(bytes) ? dl_map_large(bytes) : NULL;
    if (data == NULL) {
        return dl_err_set(err, DL_ENOMEM,
                          "handing over optimizer state needs %.1f MB, more than half of the %.1f MB of memory that "
                          "are left: raise this learner's memory limit",
                          (double)bytes / 1e6, (double)dl_machine_memory() / 1e6);
    }
    for (uint64_t done = 0; done < bytes; done += SLICE_BYTES) {
        uint64_t size = DL_MIN(bytes - done, SLICE_BYTES);
        if (madvise(data + done, size, MADV_POPULATE_WRITE) != 0) {
            memset(data + done, 0, size); /* Kernels before 5.14 cannot populate a range. */
        }
    }
    *out = data;
    return DL_OK;
}

void wk_spare_unmap(uint8_t *data, uint64_t bytes)
{
    for (uint64_t done = 0; data != NULL && done < bytes; done += SLICE_BYTES) {
        munmap(data + done, DL_MIN(bytes - done, SLICE_BYTES));
    }
}
