/* dl_wire, what people read: names of types, verdicts, results and refusals. */
#include "common/mem.h"
#include "common/wire/table.h"
#include "common/wire/wire.h"

const char *dl_wire_type_name(enum dl_wire_type type)
{
    const struct dl_wire_format *format = dl_wire_format_of(type);
    return format == NULL ? "unknown" : format->name;
}

const char *const dl_verdict_names[DL_VERDICT_COUNT + 1] = {
    [DL_VERDICT_ACCEPTED] = "accepted",
    [DL_VERDICT_LATE] = "late",
    [DL_VERDICT_DUPLICATE] = "duplicate",
    [DL_VERDICT_STALE_BASE] = "stale_base",
    [DL_VERDICT_NOT_FINITE] = "not_finite",
    [DL_VERDICT_NORM] = "norm",
    [DL_VERDICT_CHECKSUM] = "checksum",
    [DL_VERDICT_MALFORMED] = "malformed",
    [DL_VERDICT_UNKNOWN_ROUND] = "unknown_round",
    [DL_VERDICT_LAYOUT_MISMATCH] = "layout_mismatch",
    [DL_VERDICT_BELOW_QUORUM] = "below_quorum",
    [DL_VERDICT_ABORTED] = "aborted",
    [DL_VERDICT_NOTHING] = "nothing",
    [DL_VERDICT_LEASE_LOST] = "lease_lost",
    [DL_VERDICT_DIRECTION] = "direction",
};

const char *dl_verdict_name(enum dl_verdict verdict)
{
    return (unsigned)verdict < DL_VERDICT_COUNT ? dl_verdict_names[verdict] : "unknown";
}

const char *const dl_stop_result_names[] = {"succeeded", "requested", "timeout", "failed", NULL};

bool dl_refusal_is_temporary(enum dl_refusal code)
{
    return code == DL_REFUSE_FULL || code == DL_REFUSE_BUSY || code == DL_REFUSE_REVISION;
}
