/* Finds in a trainer's log why it ended (see last_words.h). */
#include "operator/run/last_words.h"

#include <stdio.h>
#include <string.h>

#include "operator/run/rundir.h"

#define MARK "diloco: uncaught exception: " /* As in worker/python/diloco/_core/last_words.py. */
#define SEARCH_BYTES (64 * 1024)
#define OUTPUT_LINES 10

/* Returns the start of the last lines of `text`, as many as fit into `bytes`. A longer last line is returned too. */
static const char *last_lines(const char *text, int count, size_t bytes)
{
    const char *end = text + strlen(text), *start = end;
    for (const char *limit = end; count > 0; count--) {
        const char *newline = memrchr(text, '\n', (size_t)(limit - text));
        const char *line = newline != NULL ? newline + 1 : text;
        if (limit != end && (size_t)(end - line) >= bytes) {
            break;
        }
        start = line;
        if (newline == NULL) {
            break;
        }
        limit = newline;
    }
    return start;
}

static void copy(char *out, size_t bytes, const char *text)
{
    snprintf(out, bytes, "%.*s", (int)bytes - 1, text);
}

void op_last_words_read(const char *log, int64_t from, struct op_last_words *out)
{
    char tail[SEARCH_BYTES];
    op_log_tail(log, from, UINT32_MAX, tail, sizeof tail);
    char *mark = strstr(tail, MARK);
    if (mark == NULL) {
        copy(out->error, sizeof out->error, last_lines(tail, 1, sizeof out->error));
    } else {
        mark[strcspn(mark, "\n")] = 0;
        copy(out->error, sizeof out->error, mark + strlen(MARK));
        char *end = memrchr(tail, '\n', (size_t)(mark - tail)); /* PyTorch puts the rank before each line. */
        while (end != NULL && end > tail && end[-1] == '\n') {
            end--;
        }
        *(end != NULL ? end : tail) = 0;
    }
    copy(out->output, sizeof out->output, last_lines(tail, OUTPUT_LINES, sizeof out->output));
}
