/* Decides what a joiner does about optimizer moments (see moments.h). */
#include "worker/link/peers/moments.h"

#include "worker/link/peers/window.h"

#define EXPENDABLE_WINDOWS_MAX 3 /* The next window holds the rest of the state, so by default up to 128 MiB come. */

enum wk_moments wk_moments_policy(const struct diloco_state_stream *stream, const struct wk_state *states,
                                  uint32_t count, bool insists)
{
    if (insists) {
        return WK_MOMENTS_AWAIT;
    }
    if (stream == NULL) {
        return WK_MOMENTS_COPY;
    }
    uint64_t limit = wk_window_limit(stream, states, count, UINT64_MAX);
    uint64_t windows = wk_window_of_part(states, count, limit, (uint32_t)stream->expendable_parts);
    return windows > EXPENDABLE_WINDOWS_MAX ? WK_MOMENTS_SKIP : WK_MOMENTS_COPY;
}
