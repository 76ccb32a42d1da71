/* Finds in a trainer's log why it ended. */
#ifndef OP_RUN_LAST_WORDS_H
#define OP_RUN_LAST_WORDS_H

#include <stdint.h>

#define OP_LAST_WORDS_MAX 4096
#define OP_LAST_ERROR_MAX 384

struct op_last_words {
    char error[OP_LAST_ERROR_MAX];  /* One line. */
    char output[OP_LAST_WORDS_MAX]; /* The last lines up to the error, such as the end of a traceback. */
};

/* Reads the log from its byte `from` on. The error is the first exception that the Python package has marked, because
 * libraries and launchers print more while they exit. Without one, it is the last line. */
void op_last_words_read(const char *log, int64_t from, struct op_last_words *out);

#endif
