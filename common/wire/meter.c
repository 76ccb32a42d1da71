/* Estimates bandwidth from the busy time of batches of transfers (see meter.h). */
#include "common/wire/meter.h"

#include <math.h>

#include "common/mem.h"

#define SECOND_NS INT64_C(1000000000)
#define WINDOW_NS (60 * SECOND_NS)
/* A batch ends after enough busy time, or after enough transfers over as much elapsed time. */
#define BATCH_SECONDS 3.0
#define FIRST_BATCH_SECONDS 0.75
#define BATCH_COUNT_MIN 3
#define BATCH_COUNT 24
/* A shaper lets small transfers pass in a burst, which overstates the link. So estimates rise gradually. */
#define RISE_GAIN 0.25
#define RISE_MAX 1.5
/* After a congestion the interval is long, so transfers are rare. A batch that is so much faster than the estimate
 * therefore ends after this time. */
#define RECOVERY_RATIO 3.0
#define RECOVERY_SECONDS 30.0

int64_t dl_meter_offset_ns(const struct dl_meter *meter)
{
    return DL_MIN(meter->offsets_ns[0], meter->offsets_ns[1]);
}

void dl_meter_stamp(struct dl_meter *meter, int64_t now_ns, uint64_t sent_ns)
{
    if (sent_ns == 0) {
        return;
    }
    int64_t offset_ns = now_ns - (int64_t)sent_ns;
    if (!meter->has_offset || now_ns - meter->window_ns >= WINDOW_NS) {
        meter->offsets_ns[1] = meter->has_offset ? meter->offsets_ns[0] : offset_ns;
        meter->offsets_ns[0] = offset_ns;
        meter->window_ns = now_ns;
        meter->has_offset = true;
    }
    meter->offsets_ns[0] = DL_MIN(meter->offsets_ns[0], offset_ns);
}

bool dl_meter_transfer(struct dl_meter *meter, int64_t now_ns, uint64_t sent_ns, uint64_t bytes)
{
    dl_meter_stamp(meter, now_ns, sent_ns);
    int64_t begun_ns = DL_MAX((int64_t)sent_ns + dl_meter_offset_ns(meter), meter->idle_ns);
    meter->idle_ns = now_ns;
    if (sent_ns == 0 || bytes == 0) {
        return false;
    }
    struct dl_meter_batch *batch = &meter->batch;
    double size = (double)(bytes + DL_METER_OVERHEAD_BYTES), seconds = fmax((double)(now_ns - begun_ns) / 1e9, 1e-6);
    if (batch->count++ == 0) {
        batch->begun_ns = now_ns;
    }
    batch->bytes += size;
    batch->seconds += seconds;
    if (seconds > batch->longest_seconds) {
        batch->longest_bytes = size;
        batch->longest_seconds = seconds;
    }
    /* The longest transfer is left out: a paused process says nothing about the link. */
    double busy = batch->seconds - batch->longest_seconds;
    double before = meter->bytes_per_second, enough = before > 0 ? BATCH_SECONDS : FIRST_BATCH_SECONDS;
    double elapsed = (double)(now_ns - batch->begun_ns) / 1e9, carried = batch->bytes - batch->longest_bytes;
    bool has_recovered = before > 0 && elapsed >= RECOVERY_SECONDS && carried > RECOVERY_RATIO * before * busy;
    bool is_long = batch->count >= BATCH_COUNT_MIN && (busy >= enough || has_recovered);
    if (!is_long && (batch->count < BATCH_COUNT || elapsed < enough)) {
        return false;
    }
    double rate = carried / busy;
    meter->bytes_per_second =
        before > 0 && rate > before ? fmin(before + RISE_GAIN * (rate - before), RISE_MAX * before) : rate;
    *batch = (struct dl_meter_batch){0};
    return true;
}
