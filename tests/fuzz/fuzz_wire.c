/* Control messages: a type and a payload. What is decoded can be encoded again, to a message that says the same. */
#include "common/wire/wire.h"
#include "tests/fuzz/fuzz.h"

static void check_header(const uint8_t *data, size_t size)
{
    uint8_t bytes[DL_WIRE_HEADER_BYTES] = "DLC1";
    struct dl_wire_header header;
    struct dl_err err;
    memcpy(bytes + 4, data, DL_MIN(size, sizeof bytes - 4));
    if (dl_wire_header_decode(bytes, &header, &err) == DL_OK) {
        FUZZ_CHECK(header.payload_bytes <= DL_WIRE_HELLO_PAYLOAD_MAX);
        FUZZ_CHECK(dl_wire_type_name(header.type) != NULL);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct dl_wire_message message, again;
    static uint8_t out[DL_WIRE_HEADER_BYTES + DL_WIRE_CONTROL_PAYLOAD_MAX],
        out_again[DL_WIRE_HEADER_BYTES + DL_WIRE_CONTROL_PAYLOAD_MAX];
    struct dl_err err;
    if (size == 0 || size > DL_WIRE_CONTROL_PAYLOAD_MAX) {
        return 0;
    }
    enum dl_wire_type type = (enum dl_wire_type)data[0];
    if (type == 0) {
        check_header(data + 1, size - 1);
        return 0;
    }
    if (type > DL_WIRE_SUM || type == DL_WIRE_CHUNK ||
        dl_wire_decode(type, data + 1, size - 1, &message, &err) != DL_OK) {
        return 0;
    }
    size_t used = 0, used_again = 0;
    FUZZ_CHECK(dl_wire_encode(&message, out, sizeof out, &used, &err) == DL_OK);
    FUZZ_CHECK(dl_wire_verify(out, out + DL_WIRE_HEADER_BYTES, used - DL_WIRE_HEADER_BYTES, &err) == DL_OK);
    FUZZ_CHECK(dl_wire_decode(type, out + DL_WIRE_HEADER_BYTES, used - DL_WIRE_HEADER_BYTES, &again, &err) == DL_OK);
    FUZZ_CHECK(dl_wire_encode(&again, out_again, sizeof out_again, &used_again, &err) == DL_OK);
    FUZZ_CHECK(used == used_again && memcmp(out, out_again, used) == 0);
    return 0;
}
