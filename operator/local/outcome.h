/* How far the job has come toward its end, and what explains a failure. */
#ifndef OP_LOCAL_OUTCOME_H
#define OP_LOCAL_OUTCOME_H

#include "operator/local/context.h"

#define OP_LAST_WORDS_MAX 4096

struct op_local_outcome {
    struct op_progress progress;
    char failure[DL_ERR_TEXT_MAX];      /* The first end that explains a failure of the job. */
    char last_words[OP_LAST_WORDS_MAX]; /* The last output of the custom trainer that crashed last. */
};

void op_outcome_init(struct op_supervisor *s);
void op_outcome_set_progress(struct op_supervisor *s, const struct op_progress *progress);
void op_outcome_set_failure(struct op_supervisor *s, const char *fmt, ...) DL_PRINTF(2, 3);
/* Returns whether `words` differ from those that were kept before. */
bool op_outcome_keep_last_words(struct op_supervisor *s, const char *words);

#endif
