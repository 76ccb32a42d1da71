/* dl_options: parses a command line, and writes its help, by one table that says where each option's value goes. It
 * uses getopt_long, so options may be abbreviated and mixed with operands. Main thread only. */
#ifndef DL_COMMON_TEXT_OPTIONS_H
#define DL_COMMON_TEXT_OPTIONS_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"

#define DL_OPTIONS_MAX 64

/* Set one of the destinations, from `flag` to `take`. A table ends with a row without a name. */
struct dl_option {
    const char *name;
    const char *value;    /* Its placeholder, such as FILE. */
    const char *help;     /* NULL: the help does not list it. */
    const char *before;   /* A paragraph of the help. The last row's ends the help. */
    const char *variable; /* The environment variable that stands in for it. */
    bool *flag;           /* The option takes no value, and sets this. */
    const char **text;    /* Gets the last value, borrowed from argv. */
    double *number;       /* From `least` to `most`, like `integer`. */
    int32_t *integer;
    uint64_t *unsigned_64;
    bool (*take)(const struct dl_option *option, const char *value); /* False: the value is invalid. */
    void *context;                                                   /* For `take`, like `id`. */
    double least, most;
    uint32_t *count; /* Set: `text` is an array of `count_max`, to which each value is appended. */
    uint32_t count_max, id;
    char letter;    /* The short form, if there is one. */
    bool clears;    /* It clears `flag` instead. */
    bool is_single; /* An empty or a second value is an error. */
    bool is_required;
};

struct dl_operands {
    char **items;
    int count;
    bool wants_help; /* Every command has -h and --help. What follows them is not parsed. */
};

/* DL_EINVAL: the text names the offending option. */
DL_MUST_CHECK enum dl_rc dl_options_parse(const struct dl_option *options, int argc, char **argv,
                                          struct dl_operands *out, struct dl_err *err);
/* Prints `head`, and then the options. */
void dl_options_help(const char *head, const struct dl_option *options);

#endif
