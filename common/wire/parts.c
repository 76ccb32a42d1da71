/* Splits and joins the parts of a failover record (see parts.h). */
#include "common/wire/parts.h"

#include <string.h>

#include "common/mem.h"

size_t dl_parts_split(const char *text, size_t size, size_t offset, struct dl_wire_record *out)
{
    size_t length = DL_MIN(size - offset, sizeof out->text - 1);
    out->size = (uint32_t)size;
    out->offset = (uint32_t)offset;
    if (length > 0) {
        memcpy(out->text, text + offset, length);
    }
    out->text[length] = 0;
    return offset + length;
}

enum dl_rc dl_parts_join(struct dl_buf *joined, const struct dl_wire_record *part, struct dl_err *err)
{
    size_t length = strlen(part->text);
    if (part->offset == 0) {
        dl_buf_release(joined);
        dl_buf_init(joined, DL_WIRE_RECORD_MAX + 1);
    }
    if (part->offset != joined->size || part->offset + length > part->size) {
        return dl_err_set(err, DL_EPROTO, "record: %zu characters at %u of %u do not continue the %zu that have come",
                          length, part->offset, part->size, joined->size);
    }
    dl_buf_append(joined, part->text, length);
    if (joined->failed) {
        return dl_err_set(err, DL_ENOMEM, "record: no memory for %u characters", part->size);
    }
    return joined->size == part->size ? DL_OK : DL_AGAIN;
}
