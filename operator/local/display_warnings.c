/* Shows the warnings of custom trainers as events of the run. The Python package appends them to a file in the run's
 * folder, one per line, because a learner's own log is only shown when it fails. */
#include <string.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "operator/local/display.h"

#define WARNINGS_FILE "logs/warnings.txt"
#define WRITTEN_FILE "logs/files.txt" /* The files that learners wrote, by which the package warns of shared ones. */
#define WARNINGS_BYTES_MAX 65536

void op_display_reset_warnings(const struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    op_rundir_path(&s->dir, WARNINGS_FILE, path);
    unlink(path);
    op_rundir_path(&s->dir, WRITTEN_FILE, path);
    unlink(path);
}

/* A line that is too long for one event continues in the next, since the remedy comes last. */
static void show(struct op_supervisor *s, const char *line, size_t length)
{
    while (length > 0) {
        size_t part = DL_MIN(length, (size_t)OP_EVENT_TEXT_MAX - 1);
        const char *space = part < length ? memrchr(line, ' ', part) : NULL;
        part = space != NULL ? (size_t)(space - line) + 1 : part;
        op_events_add(&s->events, s->now_ns, "warning", "", "%.*s", (int)part, line);
        line += part;
        length -= part;
    }
}

void op_display_read_warnings(struct op_supervisor *s)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    op_rundir_path(&s->dir, WARNINGS_FILE, path);
    if (dl_file_read(path, WARNINGS_BYTES_MAX, &text, &size, &err) != DL_OK) {
        return; /* Most runs have none. */
    }
    for (size_t at = s->display->warnings_shown_bytes; at < size; at++) {
        if (text[at] == '\n') {
            show(s, text + s->display->warnings_shown_bytes, at - s->display->warnings_shown_bytes);
            s->display->warnings_shown_bytes = at + 1;
        } else if ((unsigned char)text[at] < ' ') {
            text[at] = ' ';
        }
    }
}
