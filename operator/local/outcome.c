/* Records what the syncers, a remote job and ended processes report about the job's end. */
#include "operator/local/outcome.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

void op_outcome_init(struct op_supervisor *s)
{
    s->outcome->progress.result = -1;
}

void op_outcome_set_progress(struct op_supervisor *s, const struct op_progress *progress)
{
    s->outcome->progress = *progress;
}

void op_outcome_set_failure(struct op_supervisor *s, const char *fmt, ...)
{
    va_list arguments;
    va_start(arguments, fmt);
    vsnprintf(s->outcome->failure, sizeof s->outcome->failure, fmt, arguments);
    va_end(arguments);
}

bool op_outcome_keep_last_words(struct op_supervisor *s, const char *words)
{
    bool is_new = strcmp(words, s->outcome->last_words) != 0;
    snprintf(s->outcome->last_words, sizeof s->outcome->last_words, "%s", words);
    return is_new;
}
