/* Writes event files for TensorBoard (see tensorboard.h). */
#include "cli/view/tensorboard.h"

#include <errno.h>
#include <inttypes.h>
#include <math.h>
#include <string.h>
#include <sys/stat.h>

#include "common/buf.h"
#include "common/le.h"

#define EVENT_BYTES_MAX 65536

/* Castagnoli's CRC, bit by bit: a few hundred bytes in some seconds. */
static uint32_t crc32c(const uint8_t *bytes, size_t size)
{
    uint32_t crc = UINT32_MAX;
    for (size_t i = 0; i < size; i++) {
        crc ^= bytes[i];
        for (int bit = 0; bit < 8; bit++) {
            crc = (crc >> 1) ^ (UINT32_C(0x82f63b78) & (0 - (crc & 1)));
        }
    }
    return ~crc;
}

/* The format masks its checksums, so that those of data which hold checksums stay good ones. */
static void put_masked_crc(uint8_t *to, const uint8_t *bytes, size_t size)
{
    uint32_t crc = crc32c(bytes, size);
    dl_le_put(to, ((crc >> 15) | (crc << 17)) + UINT32_C(0xa282ead8), 4);
}

/* --- Protocol Buffers: a field is its number and kind, then its value --- */

enum { VARINT = 0, FIXED64 = 1, BYTES = 2, FIXED32 = 5 };

static void put_varint(struct dl_buf *out, uint64_t value)
{
    for (; value >= 0x80; value >>= 7) {
        dl_buf_append(out, &(uint8_t){(uint8_t)(value | 0x80)}, 1);
    }
    dl_buf_append(out, &(uint8_t){(uint8_t)value}, 1);
}

static void put_key(struct dl_buf *out, uint32_t field, uint32_t kind)
{
    put_varint(out, field << 3 | kind);
}

static void put_bytes(struct dl_buf *out, uint32_t field, const void *bytes, size_t size)
{
    put_key(out, field, BYTES);
    put_varint(out, size);
    dl_buf_append(out, bytes, size);
}

static void put_fixed(struct dl_buf *out, uint32_t field, uint64_t bits, uint32_t size)
{
    uint8_t bytes[8];
    dl_le_put(bytes, bits, size);
    put_key(out, field, size == 8 ? FIXED64 : FIXED32);
    dl_buf_append(out, bytes, size);
}

/* Event: 1 time in seconds, 2 step, 3 the file's version, 5 summary. */
static void begin_event(struct dl_buf *out, int64_t wall_ns, uint64_t step)
{
    double seconds = (double)wall_ns * 1e-9;
    uint64_t bits;
    memcpy(&bits, &seconds, sizeof bits);
    put_fixed(out, 1, bits, 8);
    if (step > 0) {
        put_key(out, 2, VARINT);
        put_varint(out, step);
    }
}

/* Summary: 1 values, each with 1 tag and 2 value. */
static void put_scalar(struct dl_buf *summary, const struct op_scalar *scalar)
{
    struct dl_buf value;
    dl_buf_init(&value, EVENT_BYTES_MAX);
    float number = (float)scalar->value;
    uint32_t bits;
    memcpy(&bits, &number, sizeof bits);
    put_bytes(&value, 1, scalar->tag, strlen(scalar->tag));
    put_fixed(&value, 2, bits, 4);
    put_bytes(summary, 1, value.data, value.size);
    dl_buf_release(&value);
}

static bool write_record(FILE *file, const struct dl_buf *event)
{
    if (event->failed) {
        errno = ENOMEM;
        return false;
    }
    uint8_t head[12], tail[4];
    dl_le_put(head, event->size, 8);
    put_masked_crc(head + 8, head, 8);
    put_masked_crc(tail, (const uint8_t *)event->data, event->size);
    return fwrite(head, sizeof head, 1, file) == 1 && fwrite(event->data, event->size, 1, file) == 1 &&
           fwrite(tail, sizeof tail, 1, file) == 1 && fflush(file) == 0;
}

enum dl_rc op_tensorboard_open(struct op_tensorboard *board, const char *folder, int64_t wall_ns, struct dl_err *err)
{
    char path[4096];
    int length = snprintf(path, sizeof path, "%s/events.out.tfevents.%010" PRId64 ".diloco", folder,
                          wall_ns / INT64_C(1000000000));
    if (length < 0 || (size_t)length >= sizeof path) {
        return dl_err_set(err, DL_EIO, "%s: the path is too long", folder);
    }
    board->file = mkdir(folder, 0777) == 0 || errno == EEXIST ? fopen(path, "abe") : NULL;
    if (board->file == NULL) {
        return dl_err_errno(err, DL_EIO, errno, "making %s", path);
    }
    struct dl_buf event;
    dl_buf_init(&event, EVENT_BYTES_MAX);
    begin_event(&event, wall_ns, 0);
    put_bytes(&event, 3, "brain.Event:2", strlen("brain.Event:2"));
    bool is_written = write_record(board->file, &event);
    enum dl_rc rc = is_written ? DL_OK : dl_err_errno(err, DL_EIO, errno, "writing %s", path);
    dl_buf_release(&event);
    if (rc != DL_OK) {
        op_tensorboard_close(board);
    }
    return rc;
}

enum dl_rc op_tensorboard_add(struct op_tensorboard *board, int64_t wall_ns, uint64_t step,
                              const struct op_scalar *scalars, uint32_t count, struct dl_err *err)
{
    if (board->file == NULL) {
        return DL_OK;
    }
    struct dl_buf event, summary;
    dl_buf_init(&event, EVENT_BYTES_MAX);
    dl_buf_init(&summary, EVENT_BYTES_MAX);
    for (uint32_t i = 0; i < count; i++) {
        if (isfinite(scalars[i].value)) {
            put_scalar(&summary, &scalars[i]);
        }
    }
    bool is_written = true;
    if (summary.size > 0) {
        begin_event(&event, wall_ns, step);
        put_bytes(&event, 5, summary.data, summary.size);
        is_written = write_record(board->file, &event);
    }
    enum dl_rc rc = is_written ? DL_OK : dl_err_errno(err, DL_EIO, errno, "writing figures for TensorBoard");
    dl_buf_release(&event);
    dl_buf_release(&summary);
    if (rc != DL_OK) {
        op_tensorboard_close(board);
    }
    return rc;
}

void op_tensorboard_close(struct op_tensorboard *board)
{
    if (board->file != NULL) {
        (void)fclose(board->file); /* Each record was flushed. */
        board->file = NULL;
    }
}
