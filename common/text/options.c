/* Translates a table of options for getopt_long, and stores what it finds (see options.h). */
#include "common/text/options.h"

#include <assert.h>
#include <getopt.h>
#include <string.h>

#define LONG_ONLY 256 /* Plus its index: what getopt_long returns for an option without a letter. */

static enum dl_rc store(const struct dl_option *option, const char *value, struct dl_err *err)
{
    assert(option->flag != NULL || option->text != NULL);
    if (option->flag != NULL) {
        *option->flag = !option->clears;
        return DL_OK;
    }
    if (option->is_single && (*option->text != NULL || value[0] == 0)) {
        return dl_err_set(err, DL_EINVAL, "--%s takes one value, once", option->name);
    }
    if (option->count != NULL && *option->count == option->count_max) {
        return dl_err_set(err, DL_EINVAL, "--%s at most %u times", option->name, option->count_max);
    }
    option->text[option->count != NULL ? (*option->count)++ : 0] = value;
    return DL_OK;
}

enum dl_rc dl_options_parse(const struct dl_option *options, int argc, char **argv, struct dl_operands *out,
                            struct dl_err *err)
{
    struct option table[DL_OPTIONS_MAX + 2] = {{0}};
    char letters[2 * DL_OPTIONS_MAX + 2] = "h", *end = letters + 1;
    int count = 0;
    for (; options[count].name != NULL; count++) {
        const struct dl_option *option = &options[count];
        assert(count < DL_OPTIONS_MAX);
        table[count] = (struct option){option->name, option->text != NULL ? required_argument : no_argument, NULL,
                                       option->letter != 0 ? option->letter : LONG_ONLY + count};
        if (option->letter != 0) {
            *end++ = option->letter;
            end = stpcpy(end, option->text != NULL ? ":" : "");
        }
    }
    table[count] = (struct option){"help", no_argument, NULL, 'h'};
    optind = opterr = 0; /* Start anew, and print nothing. */
    int found;
    while ((found = getopt_long(argc, argv, letters, table, NULL)) != -1 && found != 'h') {
        int index = 0;
        while (index < count && table[index].val != found) {
            index++;
        }
        enum dl_rc rc = index < count
                            ? store(&options[index], optarg, err)
                            : dl_err_set(err, DL_EINVAL, "unknown option or missing value: %s", argv[optind - 1]);
        if (rc != DL_OK) {
            return rc;
        }
    }
    *out = (struct dl_operands){.items = argv + optind, .count = argc - optind, .wants_help = found == 'h'};
    return DL_OK;
}
