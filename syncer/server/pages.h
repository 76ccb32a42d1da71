/* The read-only pages of both ports. */
#ifndef SY_SERVER_PAGES_H
#define SY_SERVER_PAGES_H

#include "syncer/server/process.h"

#define SY_STATUS_CACHE_NS (250 * INT64_C(1000000))

struct sy_page_cache { /* The last answers, kept for SY_STATUS_CACHE_NS. */
    char *status, *metrics, *checkpoints;
    int64_t status_ns, metrics_ns, checkpoints_ns;
};

/* What the syncer tells about itself over HTTP. */
enum { SY_PAGES = 6 };
struct sy_page {
    const char *path, *type;
    bool is_guarded;                         /* It takes a credential even where the others do not. */
    char *(*make)(struct sy_server *server); /* The caller frees the text. NULL: no memory. */
};
extern const struct sy_page sy_pages[SY_PAGES];

int sy_page_find(const char *path);                          /* Index of a page; -1: there is none. */
const char *sy_unready_text(const struct sy_server *server); /* Why /readyz says no; NULL: it says yes. */
char *sy_status_page(struct sy_server *server);
void sy_pages_forget_checkpoints(struct sy_server *server);
void sy_pages_close(struct sy_server *server);

#endif
