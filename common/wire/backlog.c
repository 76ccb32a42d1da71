/* Keeps copies of the newest messages of a session (backlog.h). */
#include "common/wire/backlog.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

static size_t cost_of(size_t size)
{
    return sizeof(struct dl_kept_message) + DL_BACKLOG_ROOM + size;
}

static void keep_newest(struct dl_backlog *backlog, uint64_t count)
{
    for (; backlog->kept > count; backlog->kept--) {
        struct dl_kept_message *oldest = backlog->first;
        backlog->first = oldest->next;
        backlog->bytes -= cost_of(oldest->size);
        free(oldest);
    }
    backlog->last = backlog->first != NULL ? backlog->last : NULL;
}

void dl_backlog_release(struct dl_backlog *backlog)
{
    keep_newest(backlog, 0);
    *backlog = (struct dl_backlog){0};
}

void dl_backlog_add(struct dl_backlog *backlog, const uint8_t *head, size_t head_bytes, const uint8_t *rest,
                    size_t rest_bytes)
{
    assert(backlog->again == NULL);
    size_t size = head_bytes + rest_bytes;
    struct dl_kept_message *message = backlog->keeps ? malloc(cost_of(size)) : NULL;
    backlog->sent++;
    if (message == NULL) {
        keep_newest(backlog, 0);
        return;
    }
    *message = (struct dl_kept_message){.size = size};
    memcpy(message->bytes + DL_BACKLOG_ROOM, head, head_bytes);
    if (rest_bytes > 0) {
        memcpy(message->bytes + DL_BACKLOG_ROOM + head_bytes, rest, rest_bytes);
    }
    *(backlog->last != NULL ? &backlog->last->next : &backlog->first) = message;
    backlog->last = message;
    backlog->kept++;
    backlog->bytes += cost_of(size);
    while (backlog->bytes > DL_BACKLOG_BYTES) {
        keep_newest(backlog, backlog->kept - 1);
    }
}

bool dl_backlog_rewind(struct dl_backlog *backlog, uint64_t received)
{
    if (received > backlog->sent || backlog->sent - received > backlog->kept) {
        return false;
    }
    keep_newest(backlog, backlog->sent - received);
    backlog->again = backlog->first;
    return true;
}

uint8_t *dl_backlog_next(struct dl_backlog *backlog, size_t *size)
{
    struct dl_kept_message *message = backlog->again;
    if (message == NULL) {
        return NULL;
    }
    backlog->again = message->next;
    *size = message->size;
    return message->bytes + DL_BACKLOG_ROOM;
}
