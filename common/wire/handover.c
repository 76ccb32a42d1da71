/* Words what a joiner got, for its own log, the syncer's and `diloco run` (see handover.h). */
#include "common/wire/handover.h"

#include <stdbool.h>
#include <stdio.h>

const char *const dl_origin_names[] = {"none", "peer", "stored", "fresh", "skipped", NULL};

static const char *moments_text(enum dl_origin moments)
{
    switch (moments) {
    case DL_ORIGIN_NONE: break;
    case DL_ORIGIN_PEER: return "copied optimizer moments";
    case DL_ORIGIN_STORED: return "stored optimizer moments";
    case DL_ORIGIN_FRESH: return "fresh optimizer moments, since no learner or store provided them";
    case DL_ORIGIN_SKIPPED: return "fresh optimizer moments, since they are too large to wait for";
    }
    return "";
}

void dl_handover_text(enum dl_origin moments, enum dl_origin essential, int32_t peer, char out[DL_HANDOVER_TEXT_MAX])
{
    char donor[24] = "a peer";
    if (peer >= 0) {
        snprintf(donor, sizeof donor, "learner %d", peer);
    }
    enum dl_origin origin = essential != DL_ORIGIN_NONE ? essential : moments;
    bool is_whole = moments == DL_ORIGIN_NONE || moments == origin;
    if (is_whole && origin == DL_ORIGIN_PEER) {
        snprintf(out, DL_HANDOVER_TEXT_MAX, "took over the state of %s", donor);
    } else if (is_whole && origin == DL_ORIGIN_STORED) {
        snprintf(out, DL_HANDOVER_TEXT_MAX, "loaded the stored state");
    } else if (essential == DL_ORIGIN_PEER || essential == DL_ORIGIN_STORED) {
        snprintf(out, DL_HANDOVER_TEXT_MAX, "starts with %s, and has the rest from %s", moments_text(moments),
                 essential == DL_ORIGIN_PEER ? donor : "the store");
    } else if (moments != DL_ORIGIN_NONE) {
        snprintf(out, DL_HANDOVER_TEXT_MAX, "starts with %s%s", moments_text(moments),
                 essential == DL_ORIGIN_NONE ? "" : ", and without the job's state= or schedule");
    } else {
        snprintf(out, DL_HANDOVER_TEXT_MAX, "%s",
                 essential == DL_ORIGIN_NONE ? "" : "starts without the job's state= or schedule");
    }
}
