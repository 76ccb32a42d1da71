/* dl_options: parses a command line by a table that says where each option's value goes. It uses getopt_long, so
 * options may be abbreviated and mixed with operands. Main thread only. */
#ifndef DL_COMMON_TEXT_OPTIONS_H
#define DL_COMMON_TEXT_OPTIONS_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"

#define DL_OPTIONS_MAX 32

/* Set either `flag` or `text`. A table ends with a row of zeros. */
struct dl_option {
    const char *name;
    bool *flag;        /* The option takes no value, and sets this. */
    const char **text; /* Gets the last value, borrowed from argv. */
    uint32_t *count;   /* Set: `text` is an array of `count_max`, to which each value is appended. */
    uint32_t count_max;
    char letter;    /* The short form, if there is one. */
    bool clears;    /* It clears `flag` instead. */
    bool is_single; /* An empty or a second value is an error. */
};

struct dl_operands {
    char **items;
    int count;
    bool wants_help; /* Every command has -h and --help. What follows them is not parsed. */
};

/* DL_EINVAL: the text names the offending option. */
DL_MUST_CHECK enum dl_rc dl_options_parse(const struct dl_option *options, int argc, char **argv,
                                          struct dl_operands *out, struct dl_err *err);

#endif
