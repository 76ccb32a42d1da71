/* dl_quote: writes a user's text so that its destination takes it literally: a shell, a file pattern or Markdown.
 * JSON has its own writer (json.h). Any thread, any layer. */
#ifndef DL_COMMON_TEXT_QUOTE_H
#define DL_COMMON_TEXT_QUOTE_H

#include <stddef.h>
#include <stdio.h>

#include "common/buf.h"

#define DL_SHELL_WORD_MAX (4 * 4096) /* Enough for any path. */

/* Returns `text` as one word of a POSIX shell command, in quotes only if it needs them. The result is `text` or `out`.
 * A word that does not fit is left without its closing quote, so that no shell acts on a part of it. */
const char *dl_shell_word(const char *text, char out[DL_SHELL_WORD_MAX]);
/* The same for an argument of printf. The result lasts until the end of the enclosing block. */
#define DL_SHELL_WORD(text) dl_shell_word(text, (char[DL_SHELL_WORD_MAX]){0})

/* Appends a pattern for glob or fnmatch that matches only the first `size` bytes of `text`. */
void dl_pattern_literal(const char *text, size_t size, struct dl_buf *out);

/* These write valid UTF-8, with U+FFFD for each byte that belongs to no character. */
void dl_markdown_text(FILE *out, const char *text);                     /* Within a line, also of a table. */
void dl_markdown_code(FILE *out, const char *fmt, ...) DL_PRINTF(2, 3); /* A code span. */
void dl_markdown_block(FILE *out, const char *text);                    /* A fenced block and a blank line. */

#endif
