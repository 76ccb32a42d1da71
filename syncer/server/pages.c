/* The read-only pages that both the main port and the health port serve. */
#include "syncer/server/pages.h"

#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/settings.h"
#include "syncer/server/checkpoint.h"
#include "syncer/server/history.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/metrics.h"
#include "syncer/server/status.h"

/* Makes a text anew when the last one is too old. */
static const char *cached(struct sy_server *server, char **text, int64_t *made_ns, char *(*make)(struct sy_server *))
{
    if (*text == NULL || server->now_ns - *made_ns >= SY_STATUS_CACHE_NS || server->lifetime->ended) {
        free(*text);
        *text = make(server);
        *made_ns = server->now_ns;
    }
    return *text;
}

char *sy_status_page(struct sy_server *server)
{
    const char *text = cached(server, &server->pages->status, &server->pages->status_ns, sy_status_json);
    return text == NULL ? NULL : strdup(text);
}

static char *metrics_page(struct sy_server *server)
{
    const char *text = cached(server, &server->pages->metrics, &server->pages->metrics_ns, sy_metrics_text);
    return text == NULL ? NULL : strdup(text);
}

static char *checkpoints_page(struct sy_server *server)
{
    const char *text = cached(server, &server->pages->checkpoints, &server->pages->checkpoints_ns, sy_checkpoints_json);
    return text == NULL ? NULL : strdup(text);
}

static char *settings_page(struct sy_server *server)
{
    char text[DL_SETTINGS_BYTES];
    dl_settings_write(server->spec, text);
    return strdup(text);
}

const struct sy_page sy_pages[SY_PAGES] = {
    {"/status", "application/json", false, sy_status_page},
    {"/metrics", "text/plain; version=0.0.4; charset=utf-8", false, metrics_page},
    {"/checkpoints", "application/json", false, checkpoints_page},
    {"/history", "application/json", true, sy_past_whole},
    {"/history-recent", "application/json", true, sy_past_recent},
    {"/settings", "text/plain", true, settings_page},
};

int sy_page_find(const char *path)
{
    for (int page = 0; page < SY_PAGES; page++) {
        if (strcmp(path, sy_pages[page].path) == 0) {
            return page;
        }
    }
    return -1;
}

const char *sy_unready_text(const struct sy_server *server)
{
    return server->lifetime->ended     ? "the job has ended\n"
           : server->lifetime->leaving ? "saving; this process ends, the job does not\n"
                                       : NULL;
}

void sy_pages_forget_checkpoints(struct sy_server *server)
{
    free(dl_take(server->pages->checkpoints));
}

void sy_pages_close(struct sy_server *server)
{
    free(server->pages->status);
    free(server->pages->metrics);
    free(server->pages->checkpoints);
}
