/* Reads a remote job's state from the poller, and fetches its settings (see home.h). */
#include "operator/poller/home.h"

#include <stdio.h>

#include "common/mem.h"
#include "common/spec/settings.h"
#include "common/wire/wire.h"

#define HTTP_CONFLICT 409

static void take_settings(struct op_home *home, const char *text)
{
    struct dl_err err;
    struct dl_spec job = *home->spec;
    /* A learner that cannot follow a setting says so itself. The others may not need it. */
    (void)!dl_settings_apply(text, DL_SETTINGS_ALL, &job, &err);
    home->revision = job.training.data.revision != home->spec->training.data.revision ? job.training.data.revision : 0;
    if (home->revision == 0) {
        /* Only syncers use quorums, and a manifest is invalid if they exceed its own number of learners. */
        job.sync.quorum = home->spec->sync.quorum;
        job.sync.warmup.quorum = home->spec->sync.warmup.quorum;
        *home->spec = job;
    }
}

bool op_home_refresh(struct op_home *home, int64_t now_ns)
{
    const struct dl_job_status *view = op_poller_view(home->poller, 0, now_ns, false);
    if (view == NULL || view->epoch == home->epoch || view->result != DL_STATUS_RESULT_NONE) {
        return false;
    }
    uint64_t epoch = view->epoch, before = dl_settings_digest(home->spec, DL_SETTINGS_ALL);
    DL_AUTO_FREE char *text = op_poller_fetch(home->poller, 0, "settings");
    if (text != NULL) {
        take_settings(home, text);
        home->epoch = epoch;
    }
    return dl_settings_digest(home->spec, DL_SETTINGS_ALL) != before;
}

void op_home_news(const struct op_home *home, int64_t now_ns, struct op_home_news *out)
{
    *out = (struct op_home_news){.is_heard = true,
                                 .result = op_poller_result(home->poller),
                                 .timeout_seconds = home->spec->sync.timeout_seconds,
                                 .join_timeout_seconds = home->spec->sync.join_timeout_seconds};
    for (uint32_t shard = 0; shard < home->spec->syncer.shards; shard++) {
        const struct dl_job_status *last = op_poller_view(home->poller, shard, now_ns, true);
        const char *error = op_poller_error(home->poller, shard);
        /* A shard that has ended soon stops answering, while the others finish. */
        bool has_ended = last != NULL && last->result != DL_STATUS_RESULT_NONE;
        out->is_heard = out->is_heard && last != NULL && (error[0] == 0 || has_ended);
        if (error[0] != 0 && !out->is_refused && !out->is_full) {
            snprintf(out->error, sizeof out->error, "%s", error);
            out->is_full = op_poller_http_status(home->poller, shard) == HTTP_CONFLICT;
            out->is_refused = op_poller_is_refused(home->poller, shard) && !out->is_full;
        }
    }
    if (home->revision != 0 && !out->is_refused) {
        out->is_refused = true;
        snprintf(out->error, sizeof out->error,
                 "the job's data are now at revision %u, and the invitation is for revision %u: ask the job's owner "
                 "for the new data and a new invitation",
                 home->revision, home->spec->training.data.revision);
    }
}
