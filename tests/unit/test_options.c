/* Tests the parser of command lines that all programs share (common/text/options.h). */
#include <string.h>

#include "common/text/options.h"
#include "tests/unit/unit.h"

static struct {
    const char *name, *once, *list[2];
    uint32_t count;
    bool is_on;
    struct dl_operands operands;
    struct dl_err err;
} got;

static enum dl_rc parse(const char *line)
{
    static const struct dl_option options[] = {
        {"name", .text = &got.name, .letter = 'n'},
        {"single", .text = &got.once, .is_single = true},
        {"list", .text = got.list, .count = &got.count, .count_max = 2},
        {"on", .flag = &got.is_on},
        {"off", .flag = &got.is_on, .clears = true},
        {0},
    };
    static char text[128], *argv[16];
    int argc = 0;
    snprintf(text, sizeof text, "program %s", line);
    for (char *rest = text; (argv[argc] = strsep(&rest, " ")) != NULL;) {
        argc++;
    }
    memset(&got, 0, sizeof got);
    return dl_options_parse(options, argc, argv, &got.operands, &got.err);
}

static void test_values_flags_and_operands(void)
{
    CU_ASSERT_EQUAL_FATAL(parse("a --name x -n y --list=1 b --li 2 --off --on -- --c"), DL_OK);
    CU_ASSERT(strcmp(got.name, "y") == 0 && got.count == 2 && strcmp(got.list[1], "2") == 0 && got.is_on);
    CU_ASSERT(got.operands.count == 3 && strcmp(got.operands.items[2], "--c") == 0 && !got.operands.wants_help);
    CU_ASSERT(parse("--on --off") == DL_OK && !got.is_on);
    CU_ASSERT(parse("--help --unknown") == DL_OK && got.operands.wants_help);
}

static void test_errors_name_the_option(void)
{
    static const char *const rows[][2] = {
        {"a --unknown", "--unknown"},
        {"--name", "--name"},
        {"--on=1", "--on"},
        {"--single=", "--single takes one value"},
        {"--single a --single a", "--single takes one value"},
        {"--list 1 --list 2 --list 3", "--list at most 2 times"},
    };
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        CU_ASSERT(parse(rows[i][0]) == DL_EINVAL && strstr(got.err.text, rows[i][1]) != NULL);
    }
}

UNIT_MAIN("options", {"values, flags and operands", test_values_flags_and_operands},
          {"errors name the option", test_errors_name_the_option})
