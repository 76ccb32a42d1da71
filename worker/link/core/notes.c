/* Queues log lines, because the core does no I/O. The shell takes them with wk_link_next_note. */
#include "worker/link/core/notes.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

void wk_note(struct wk_link *link, int level, const char *fmt, ...)
{
    struct wk_note *note = &link->notes.lines[link->notes.made % WK_NOTES_MAX];
    va_list args;
    va_start(args, fmt);
    vsnprintf(note->text, sizeof note->text, fmt, args);
    va_end(args);
    note->level = level;
    link->notes.made++;
    if (link->notes.made - link->notes.taken > WK_NOTES_MAX) {
        link->notes.taken = link->notes.made - WK_NOTES_MAX;
    }
}

void wk_link_warn(struct wk_link *link, const char *text)
{
    wk_note(link, 2, "%s", text);
}

bool wk_link_next_note(struct wk_link *link, int *level, char text[DL_ERR_TEXT_MAX])
{
    if (link->notes.taken == link->notes.made) {
        return false;
    }
    const struct wk_note *note = &link->notes.lines[link->notes.taken % WK_NOTES_MAX];
    *level = note->level;
    memcpy(text, note->text, sizeof note->text);
    link->notes.taken++;
    return true;
}
