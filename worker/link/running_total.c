/* Follows the growth of a trainer's counts of tokens (running_total.h). */
#include "worker/link/running_total.h"

#include "common/mem.h"

#define JUMP 4 /* Up to so many times the largest count, nothing is held back. */
#define HALF (WK_RUNNING_TOTAL_STEPS / 2)

bool wk_running_total_check(struct wk_running_total *check, uint64_t *tokens)
{
    uint64_t count = *tokens;
    if (count == 0) {
        return true;
    }
    bool grows = check->last > 0 && count > check->last;
    check->growing = grows ? check->growing + 1 : 0;
    check->checked = check->growing == 1 ? count : check->checked;
    /* Both halves must grow by half a batch per step. A ramp of the batch size or of the length is slower. */
    if (grows && check->growing % HALF == 0) {
        grows = (count - check->checked) / (HALF / 2) >= check->largest;
        check->checked = count;
    }
    if (grows && check->growing >= WK_RUNNING_TOTAL_STEPS) {
        return false;
    }
    if (grows) {
        *tokens = count / JUMP >= check->largest ? JUMP * check->largest : count;
        check->held_back += count - *tokens;
    } else {
        *tokens += check->held_back;
        *check = (struct wk_running_total){.largest = DL_MAX(DL_MAX(check->largest, check->last), count)};
    }
    check->last = count;
    return true;
}
