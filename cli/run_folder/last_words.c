/* Finds in a trainer's log why it ended (see last_words.h). */
#include "cli/run_folder/last_words.h"

#include <stdio.h>
#include <string.h>

#include "cli/run_folder/rundir.h"

#define MARK "diloco: uncaught exception: " /* As in worker/python/diloco/_core/last_words.py. */
#define SEARCH_BYTES (64 * 1024)
#define OUTPUT_LINES 10

/* Copies as many of the last `lines` lines as fit. If even the last one does not, it copies its beginning. */
static void copy_last_lines(char *out, size_t bytes, const char *text, uint32_t lines)
{
    size_t size = strlen(text), start = op_log_lines_start(text, size, lines);
    while (size - start >= bytes && lines > 1) {
        start = op_log_lines_start(text, size, --lines);
    }
    snprintf(out, bytes, "%.*s", (int)bytes - 1, text + start);
}

void op_last_words_read(const char *log, int64_t from, struct op_last_words *out)
{
    char tail[SEARCH_BYTES];
    op_log_tail(log, from, UINT32_MAX, tail, sizeof tail);
    char *mark = strstr(tail, MARK);
    if (mark == NULL) {
        copy_last_lines(out->error, sizeof out->error, tail, 1);
    } else {
        mark[strcspn(mark, "\n")] = 0;
        copy_last_lines(out->error, sizeof out->error, mark + strlen(MARK), 1);
        char *end = memrchr(tail, '\n', (size_t)(mark - tail)); /* PyTorch puts the rank before each line. */
        while (end != NULL && end > tail && end[-1] == '\n') {
            end--;
        }
        *(end != NULL ? end : tail) = 0;
    }
    copy_last_lines(out->output, sizeof out->output, tail, OUTPUT_LINES);
}
