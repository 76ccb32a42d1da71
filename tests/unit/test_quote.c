/* Tests that a user's text arrives as typed in a shell, a file pattern, Markdown and JSON. */
#include <fnmatch.h>
#include <string.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "common/text/quote.h"
#include "tests/unit/unit.h"

static void draw_text(struct dl_rng *rng, char text[16])
{
    static const char awkward[] = "a1 \t\n'\"\\$&|;<()*?[]{}!#~=-/.\xe6\x95";
    size_t length = dl_rng_below(rng, 16);
    for (size_t i = 0; i < length; i++) {
        text[i] = awkward[dl_rng_below(rng, sizeof awkward - 1)];
    }
    text[length] = 0;
}

static bool shell_reads(const char *text)
{
    DL_AUTO_FREE char *command = NULL;
    char read[32] = "", expected[32];
    CU_ASSERT_FATAL(asprintf(&command, "exec 2>&-\nprintf '<%%s>' %s", DL_SHELL_WORD(text)) > 0);
    FILE *shell = popen(command, "re"); /* NOLINT(cert-env33-c): the shell is what is tested against. */
    size_t size = fread(read, 1, sizeof read - 1, shell);
    snprintf(expected, sizeof expected, "<%.16s>", text);
    return pclose(shell) == 0 && size > 0 && strcmp(read, expected) == 0;
}

static void test_a_shell_reads_one_word(void)
{
    CU_ASSERT_STRING_EQUAL(DL_SHELL_WORD("runs/job-1"), "runs/job-1");
    CU_ASSERT_STRING_EQUAL(DL_SHELL_WORD("it's `here`"), "'it'\\''s `here`'");
    struct dl_rng rng;
    dl_rng_init(&rng, 1, 0);
    for (int i = 0; i < 200; i++) {
        char text[16];
        draw_text(&rng, text);
        CU_ASSERT(shell_reads(text));
    }
}

static void test_a_word_that_is_too_long_stays_open(void)
{
    static char text[DL_SHELL_WORD_MAX];
    memset(text, ' ', sizeof text - 1);
    const char *word = DL_SHELL_WORD(text);
    CU_ASSERT(word[0] == '\'' && strrchr(word, '\'') == word);
}

static void test_a_literal_pattern_matches_only_itself(void)
{
    struct dl_rng rng;
    struct dl_buf pattern;
    dl_rng_init(&rng, 2, 0);
    dl_buf_init(&pattern, 64);
    for (int i = 0; i < 2000; i++) {
        char text[16];
        draw_text(&rng, text);
        dl_buf_clear(&pattern);
        dl_pattern_literal(text, strlen(text), &pattern);
        if (text[0] != 0) {
            CU_ASSERT_EQUAL(fnmatch(pattern.data, text, 0), 0);
            text[dl_rng_below(&rng, strlen(text))] = 'z';
            CU_ASSERT_EQUAL(fnmatch(pattern.data, text, 0), FNM_NOMATCH);
        }
    }
    dl_buf_release(&pattern);
}

static void test_markdown_shows_text_as_it_is(void)
{
    char text[256] = "";
    FILE *out = fmemopen(text, sizeof text, "w");
    dl_markdown_text(out, "in <module>: __init__ of load_state |\n数\xe6\x95");
    dl_markdown_code(out, "cd %s", "a``b`");
    dl_markdown_code(out, "plain");
    fputc('\n', out);
    dl_markdown_block(out, "*a*\n```");
    fclose(out);
    CU_ASSERT_STRING_EQUAL(text, "in \\<module>: \\_\\_init\\_\\_ of load_state \\| 数\uFFFD\uFFFD"
                                 "``` cd a``b` ````plain`\n````\n*a*\n```\n````\n\n");
}

static void test_json_is_always_utf8(void)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_put_text(&out, NULL, "\x95\"数据\"\n\xe6\x95");
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    CU_ASSERT_STRING_EQUAL(text, "\"\uFFFD\\\"数据\\\"\\u000a\uFFFD\uFFFD\"");
}

UNIT_MAIN("quote", {"a shell reads one word", test_a_shell_reads_one_word},
          {"a word that is too long stays open", test_a_word_that_is_too_long_stays_open},
          {"a literal pattern matches only itself", test_a_literal_pattern_matches_only_itself},
          {"markdown shows text as it is", test_markdown_shows_text_as_it_is},
          {"json is always utf8", test_json_is_always_utf8})
