/* Keeps announced updates until a site's relay has them, and supplies those that it lacks (relayed.h). */
#include "syncer/server/relayed.h"

#include <inttypes.h>

#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "common/wire/relay.h"
#include "syncer/server/conn.h"
#include "syncer/server/fragments.h"

/* Announcing ahead hides the relay's round trips. But it keeps old versions in memory, and on a slow link it chooses
 * them long before they can leave. So the allowance grows like TCP's window, while the relay is done promptly. */
#define AHEAD_COUNT 2
#define AHEAD_BYTES (8u << 20)
#define MORE_AHEAD_BYTES_MAX (UINT64_C(128) << 20)
#define PROMPT_NS (2 * DL_NS_PER_SECOND)
#define PROMPT_BYTES_PER_SECOND 1.25e6 /* A large fragment takes many round trips, even on a fast link. */
#define SLOW_BYTES_PER_SECOND 125e3    /* A relay is silent while another learner's connection brings the data. */

static bool is_delta(const struct sy_frames *frames)
{
    return frames->codec > DL_CODEC_BF16;
}

/* A delta has no content hash, but the checksums of its chunks cover all its data. */
static uint64_t hash_of(const struct sy_frames *frames)
{
    uint64_t hash = 0;
    for (uint32_t i = 0; is_delta(frames) && i < frames->chunk_count; i++) {
        size_t size = 0;
        hash = dl_hash64(sy_frames_chunk(frames, i, &size), DL_WIRE_HEADER_BYTES, hash);
    }
    return is_delta(frames) ? hash : frames->content_hash;
}

bool sy_relayed_announce(struct sy_conn *conn, struct sy_frames *frames, struct dl_wire_update *update)
{
    /* A lossy update follows one learner's mirror, so no other could use it. */
    if ((conn->features & DL_FEATURE_RELAY) == 0 || dl_wire_update_is_lossy(update) ||
        frames->padded_elements < DL_RELAY_ELEMENTS_MIN) {
        return false;
    }
    conn->announced[sy_local_index(conn->server, frames->fragment)] =
        (struct sy_announced){.frames = sy_frames_keep(frames), .announced_ns = conn->server->now_ns};
    conn->relay_ns = conn->announced_count++ == 0 ? conn->server->now_ns : conn->relay_ns;
    update->content_hash = hash_of(frames);
    update->relayed = DL_RELAYED_ANNOUNCED;
    return true;
}

bool sy_relayed_is_busy(const struct sy_conn *conn)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; conn->announced_count > 0 && i < conn->server->fragments->count; i++) {
        const struct sy_frames *frames = conn->announced[i].frames;
        if (frames != NULL && conn->wanted[i]) {
            return true;
        }
        bytes += frames != NULL ? frames->bytes : 0;
    }
    return conn->announced_count >= AHEAD_COUNT && bytes >= AHEAD_BYTES + conn->more_ahead_bytes;
}

bool sy_relayed_is_overdue(struct sy_conn *conn, int64_t now_ns, int64_t timeout_ns)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; conn->announced_count > 0 && i < conn->server->fragments->count; i++) {
        bytes += conn->announced[i].frames != NULL ? conn->announced[i].frames->bytes : 0;
    }
    if (conn->announced_count == 0 || conn->supply_count > 0 || conn->sending != NULL) {
        conn->relay_ns = now_ns; /* It is the syncer's turn. */
    }
    double seconds = DL_MIN((double)bytes / SLOW_BYTES_PER_SECOND, conn->server->spec->sync.join_timeout_seconds);
    return now_ns - conn->relay_ns > timeout_ns + (int64_t)(seconds * 1e9);
}

/* The delta on `base`, if it is kept and leads towards a whole version. Otherwise the announced data. */
static struct sy_frames *choose_supply(const struct sy_conn *conn, struct sy_frames *announced, uint64_t base)
{
    const struct sy_held_fragment *fragment =
        &conn->server->fragments->held[sy_local_index(conn->server, announced->fragment)];
    struct sy_frames *delta = fragment->deltas[(base + 1) % SY_STREAM_KEPT_MAX];
    bool leads_on = base != 0 && base < announced->version && delta != NULL && delta->version == base + 1 &&
                    (delta->tail == 0 || (conn->features & DL_FEATURE_TAILS) != 0);
    return leads_on && !is_delta(announced) ? delta : announced;
}

enum dl_rc sy_relayed_on_answer(struct sy_conn *conn, const struct dl_wire_held *answer, struct dl_err *err)
{
    uint32_t local = sy_local_index(conn->server, answer->fragment);
    struct sy_announced *announced = &conn->announced[local];
    bool is_supplying = conn->sending != NULL && conn->sending->fragment == answer->fragment;
    if (announced->frames == NULL || announced->supply != NULL || is_supplying) {
        return dl_err_set(err, DL_EPROTO, "held: no update of fragment %u awaits an answer", answer->fragment);
    }
    conn->relay_ns = conn->server->now_ns;
    sy_conn_wake(conn);
    if (answer->relayed == DL_RELAYED_DONE) {
        int64_t prompt_ns = PROMPT_NS + (int64_t)(1e9 * (double)announced->frames->bytes / PROMPT_BYTES_PER_SECOND);
        conn->more_ahead_bytes =
            conn->server->now_ns - announced->announced_ns < prompt_ns
                ? DL_MIN(conn->more_ahead_bytes + 2 * announced->frames->bytes, MORE_AHEAD_BYTES_MAX)
                : conn->more_ahead_bytes / 2;
        sy_server_progress(conn, answer->fragment);
        sy_core_on_download(conn->server->core, conn->member,
                            answer->lacks_memory != 0 ? SY_DOWNLOAD_RELAYED_SHORT_OF_MEMORY : SY_DOWNLOAD_RELAYED);
        sy_frames_drop(dl_take(announced->frames));
        conn->announced_count--;
        return DL_OK;
    }
    struct sy_frames *supply = choose_supply(conn, announced->frames, answer->version);
    if (announced->is_supplied || announced->requests++ > 2 * SY_STREAM_KEPT_MAX || answer->offset >= supply->bytes ||
        answer->offset % supply->chunk_bytes != 0) {
        return dl_err_set(err, DL_EPROTO, "held: fragment %u is asked for too often, or from byte %" PRIu64,
                          answer->fragment, answer->offset);
    }
    announced->is_supplied = supply == announced->frames;
    announced->supply = sy_frames_keep(supply);
    announced->first_chunk = (uint32_t)(answer->offset / supply->chunk_bytes);
    conn->supply_count++;
    return DL_OK;
}

bool sy_relayed_begin_supply(struct sy_conn *conn, struct dl_wire_update *update)
{
    struct sy_announced *next = NULL;
    for (uint32_t i = 0; conn->supply_count > 0 && i < conn->server->fragments->count; i++) {
        struct sy_announced *at = &conn->announced[i];
        next = at->supply != NULL && (next == NULL || at->frames->round < next->frames->round) ? at : next;
    }
    if (next == NULL) {
        return false;
    }
    const struct sy_frames *frames = conn->sending = dl_take(next->supply);
    conn->sending_chunk = next->first_chunk;
    conn->supply_count--;
    *update = conn->update = (struct dl_wire_update){
        .transfer = frames->transfer,
        .fragment = frames->fragment,
        .version = frames->version,
        .codec = (uint8_t)frames->codec,
        .bytes = frames->bytes,
        .content_hash = hash_of(frames),
        .flags = is_delta(frames) ? DL_UPDATE_QUANTIZED | DL_UPDATE_EXACT : 0,
        .base_version = is_delta(frames) ? frames->version - 1 : 0,
        .sent_ns = (uint64_t)conn->server->now_ns,
        .relayed = DL_RELAYED_SUPPLIED,
        .tail_blocks = (uint32_t)(frames->tail / DL_BLOCK),
    };
    return true;
}
