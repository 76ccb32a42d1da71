/* A ring of actions, and a smaller one for the texts of notes (queue.h). */
#include "syncer/core/queue.h"

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>

#include "common/mem.h"

void sy_queue_add(struct sy_queue *queue, const struct sy_queued *action)
{
    assert(queue->count < queue->capacity);
    queue->first = queue->count == 0 ? 0 : queue->first; /* So a large ring's pages stay untouched. */
    queue->items[(queue->first + queue->count++) % queue->capacity] = *action;
    queue->peak = DL_MAX(queue->peak, queue->count);
}

void sy_queue_note(struct sy_queue *queue, bool warn, const char *fmt, ...)
{
    if (queue->note_count == SY_CORE_NOTES_MAX) {
        queue->notes_dropped++;
        return;
    }
    struct sy_note *note = &queue->notes[(queue->note_first + queue->note_count++) % SY_CORE_NOTES_MAX];
    note->warn = warn;
    note->kind = fmt;
    va_list args;
    va_start(args, fmt);
    int used = vsnprintf(note->text, sizeof note->text, fmt, args);
    va_end(args);
    if (queue->notes_dropped > 0 && used >= 0 && (size_t)used < sizeof note->text) {
        snprintf(note->text + used, sizeof note->text - (size_t)used, " notes_dropped=%llu",
                 (unsigned long long)queue->notes_dropped);
        queue->notes_dropped = 0;
    }
    sy_queue_add(queue, &(struct sy_queued){.type = SY_ACT_NOTE, .member = SY_NO_MEMBER});
}

const struct sy_queued *sy_queue_take(struct sy_queue *queue)
{
    if (queue->count == 0) {
        return NULL;
    }
    const struct sy_queued *action = &queue->items[queue->first];
    queue->first = (queue->first + 1) % queue->capacity;
    queue->count--;
    return action;
}

const struct sy_note *sy_queue_take_note(struct sy_queue *queue)
{
    assert(queue->note_count > 0);
    const struct sy_note *note = &queue->notes[queue->note_first];
    queue->note_first = (queue->note_first + 1) % SY_CORE_NOTES_MAX;
    queue->note_count--;
    return note;
}
