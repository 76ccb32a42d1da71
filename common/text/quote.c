/* Quotes text for shells, file patterns and Markdown (see quote.h). */
#include "common/text/quote.h"

#include <ctype.h>
#include <stdbool.h>
#include <string.h>

#include "common/mem.h"
#include "common/text/utf8.h"

#define SHELL_PLAIN "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-+=%@:,./"
#define SHELL_APOSTROPHE "'\\''" /* Closes the quotes, adds an escaped apostrophe, and opens them again. */

const char *dl_shell_word(const char *text, char out[DL_SHELL_WORD_MAX])
{
    if (text[0] != 0 && text[0] != '=' && text[strspn(text, SHELL_PLAIN)] == 0) { /* zsh expands "=name". */
        return text;
    }
    char *at = stpcpy(out, "'");
    for (; *text != 0 && at + sizeof SHELL_APOSTROPHE < out + DL_SHELL_WORD_MAX; text++) {
        at = *text == '\'' ? stpcpy(at, SHELL_APOSTROPHE) : mempcpy(at, text, 1);
    }
    stpcpy(at, *text == 0 ? "'" : "");
    return out;
}

void dl_pattern_literal(const char *text, size_t size, struct dl_buf *out)
{
    for (size_t i = 0; i < size; i++) {
        dl_buf_puts(out, strchr("*?[]\\", text[i]) != NULL ? "\\" : "");
        dl_buf_append(out, text + i, 1);
    }
}

/* --- Markdown, as CommonMark and GitHub read it --- */

enum place { IN_TEXT, IN_SPAN, IN_BLOCK };

/* An underscore between two letters or digits starts no emphasis, so names such as load_state stay readable. */
static bool is_markup(const char *text, const char *at)
{
    bool is_within_word = at > text && isalnum((unsigned char)at[-1]) && isalnum((unsigned char)at[1]);
    return strchr("\\`*[]<&|~$", *at) != NULL || (*at == '_' && !is_within_word);
}

static void write_characters(FILE *out, const char *text, enum place place)
{
    for (const char *at = text, *end = text + strlen(text); at < end;) {
        size_t bytes = dl_utf8_bytes((const uint8_t *)at, (size_t)(end - at));
        if (bytes == 0) {
            fputs(DL_UTF8_REPLACEMENT, out);
        } else if (place != IN_BLOCK && (*at == '\n' || *at == '\r')) {
            fputc(' ', out);
        } else {
            fprintf(out, "%s%.*s", place == IN_TEXT && is_markup(text, at) ? "\\" : "", (int)bytes, at);
        }
        at += DL_MAX(bytes, 1u);
    }
}

/* A fence must be longer than any run of backticks within it. */
static void write_fence(FILE *out, const char *text, size_t length)
{
    for (const char *at = strchr(text, '`'); at != NULL; at = strchr(at + strspn(at, "`"), '`')) {
        length = DL_MAX(length, strspn(at, "`") + 1);
    }
    while (length-- > 0) {
        fputc('`', out);
    }
}

void dl_markdown_text(FILE *out, const char *text)
{
    write_characters(out, text, IN_TEXT);
}

void dl_markdown_code(FILE *out, const char *fmt, ...)
{
    char *text = NULL;
    va_list args;
    va_start(args, fmt);
    int length = vasprintf(&text, fmt, args);
    va_end(args);
    if (length > 0) {
        /* Readers strip one space from each end. */
        const char *padding = strchr("` ", text[0]) != NULL || strchr("` ", text[length - 1]) != NULL ? " " : "";
        write_fence(out, text, 1);
        fputs(padding, out);
        write_characters(out, text, IN_SPAN);
        fputs(padding, out);
        write_fence(out, text, 1);
    }
    free(length >= 0 ? text : NULL);
}

void dl_markdown_block(FILE *out, const char *text)
{
    write_fence(out, text, 3);
    fputc('\n', out);
    write_characters(out, text, IN_BLOCK);
    fputs(text[0] != 0 && text[strlen(text) - 1] != '\n' ? "\n" : "", out);
    write_fence(out, text, 3);
    fputs("\n\n", out);
}
