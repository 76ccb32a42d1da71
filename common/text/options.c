/* Translates a table of options for getopt_long, and stores what it finds (see options.h). */
#include "common/text/options.h"

#include <assert.h>
#include <errno.h>
#include <getopt.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define LONG_ONLY 256 /* Plus its index: what getopt_long returns for an option without a letter. */
#define HELP_INDENT 26
#define HELP_WIDTH 90

static enum dl_rc store_number(const struct dl_option *option, const char *value, struct dl_err *err)
{
    char *end;
    errno = 0;
    if (option->unsigned_64 != NULL) {
        *option->unsigned_64 = strtoull(value, &end, 10);
        return end != value && *end == 0 && errno == 0 && value[0] != '-'
                   ? DL_OK
                   : dl_err_set(err, DL_EINVAL, "--%s '%s': give a whole number from 0 to 2^64 - 1", option->name,
                                value);
    }
    double number = strtod(value, &end);
    if (end == value || *end != 0 || errno != 0 || !(number >= option->least && number <= option->most) ||
        (option->integer != NULL && number != floor(number))) {
        return dl_err_set(err, DL_EINVAL, "--%s '%s': give a number from %.10g to %.10g (%s)", option->name, value,
                          option->least, option->most, option->help);
    }
    if (option->integer != NULL) {
        *option->integer = (int32_t)number;
    } else {
        *option->number = number;
    }
    return DL_OK;
}

static enum dl_rc store(const struct dl_option *option, const char *value, struct dl_err *err)
{
    if (option->take != NULL) {
        return option->take(option, value)
                   ? DL_OK
                   : dl_err_set(err, DL_EINVAL, "--%s does not take '%s' (%s)", option->name, value, option->help);
    }
    if (option->flag != NULL) {
        *option->flag = !option->clears;
        return DL_OK;
    }
    if (option->text == NULL) {
        return store_number(option, value, err);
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

static enum dl_rc store_omitted(const struct dl_option *option, struct dl_err *err)
{
    const char *value = option->variable != NULL ? getenv(option->variable) : NULL;
    if (value != NULL && value[0] != 0) {
        return store(option, value, err) == DL_OK ? DL_OK : dl_err_wrap(err, "variable %s", option->variable);
    }
    return option->is_required
               ? dl_err_set(err, DL_EINVAL, "--%s %s is missing: %s", option->name, option->value, option->help)
               : DL_OK;
}

enum dl_rc dl_options_parse(const struct dl_option *options, int argc, char **argv, struct dl_operands *out,
                            struct dl_err *err)
{
    struct option table[DL_OPTIONS_MAX + 2] = {{0}};
    char letters[2 * DL_OPTIONS_MAX + 2] = "h", *end = letters + 1;
    bool is_given[DL_OPTIONS_MAX] = {0};
    int count = 0;
    for (; options[count].name != NULL; count++) {
        const struct dl_option *option = &options[count];
        assert(count < DL_OPTIONS_MAX);
        bool has_value = option->text != NULL || option->value != NULL;
        table[count] = (struct option){option->name, has_value ? required_argument : no_argument, NULL,
                                       option->letter != 0 ? option->letter : LONG_ONLY + count};
        if (option->letter != 0) {
            *end++ = option->letter;
            end = stpcpy(end, has_value ? ":" : "");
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
        is_given[index] = true;
    }
    *out = (struct dl_operands){.items = argv + optind, .count = argc - optind, .wants_help = found == 'h'};
    enum dl_rc rc = DL_OK;
    for (int i = 0; i < count && rc == DL_OK && !out->wants_help; i++) {
        rc = is_given[i] ? DL_OK : store_omitted(&options[i], err);
    }
    return rc;
}

static void describe(const struct dl_option *option)
{
    char text[1024];
    snprintf(text, sizeof text, "%s%s%s%s", option->help, option->is_required ? " (required)" : "",
             option->variable != NULL ? "; without it: $" : "", option->variable != NULL ? option->variable : "");
    int column = option->letter != 0 ? printf("  -%c, ", option->letter) : printf("  ");
    column += printf("--%s %s  ", option->name, option->value != NULL ? option->value : "");
    for (const char *rest = text; *rest != 0; column = 0) {
        const char *space = strlen(rest) > HELP_WIDTH ? memrchr(rest, ' ', HELP_WIDTH) : NULL;
        int length = space != NULL ? (int)(space - rest) : (int)strlen(rest);
        printf("%*s%.*s\n", column < HELP_INDENT ? HELP_INDENT - column : 0, "", length, rest);
        rest += length + (space != NULL);
    }
}

void dl_options_help(const char *head, const struct dl_option *options)
{
    puts(head);
    for (const struct dl_option *option = options; option == options || option[-1].name != NULL; option++) {
        if (option->before != NULL) {
            printf("\n%s\n", option->before);
        } else if (option == options && option->help != NULL) {
            putchar('\n');
        }
        if (option->help != NULL) {
            describe(option);
        }
    }
}
