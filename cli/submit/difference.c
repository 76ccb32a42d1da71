/* Compares two archives file by file, and changed files line by line (see difference.h). */
#include "cli/submit/difference.h"

#include <fnmatch.h>
#include <limits.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/status/warnings.h"

#define LISTED_MAX 20
#define LIST_BYTES_MAX ((size_t)(LISTED_MAX + 1) * (PATH_MAX + 16))
/* Two projects share boilerplate and often their manifest. A version of one keeps far more than this share, both of
 * the files and of the lines. */
#define RELATED_SHARE (1.0 / 3)
#define LINES_WEIGHT_MAX 500.0 /* For one file, so that a vocabulary does not outweigh the code. */
#define OUTPUT_SEARCHED_BYTES 65536

struct tally {
    double files, kept_files, lines, kept_lines;
};

static bool is_stray(const struct op_entry *entry, const char *job)
{
    static const char *const names[] = {"*.out", "*.err", "*.log", ".*.sw?", "*~", ".DS_Store"};
    const char *name = basename(entry->path);
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        if (fnmatch(names[i], name, 0) == 0) {
            return true;
        }
    }
    /* Whatever its name, a file may hold the output of `diloco submit` itself. */
    char ours[DL_SPEC_NAME_MAX + 32];
    snprintf(ours, sizeof ours, " job %.63s in namespace ", job);
    bool is_script = fnmatch("*.py", name, 0) == 0 || fnmatch("*.sh", name, 0) == 0;
    return !is_script &&
           memmem(entry->content, DL_MIN(entry->size, (size_t)OUTPUT_SEARCHED_BYTES), ours, strlen(ours)) != NULL;
}

/* This is how the shell's `>` or `tee` has left the file that takes this command's output. */
static bool is_fresh_output(const struct op_entry *entry)
{
    static const char notice[] = "leaving out ";
    return fnmatch("*.py", entry->path, 0) != 0 &&
           (entry->size == 0 || (entry->size >= strlen(notice) && memcmp(entry->content, notice, strlen(notice)) == 0));
}

static int by_value(const void *a, const void *b)
{
    uint64_t first = *(const uint64_t *)a, second = *(const uint64_t *)b;
    return (first > second) - (first < second);
}

/* Returns the number of lines that are not empty. `hashes` gets one for each, sorted, and may be NULL. */
static size_t hash_lines(const struct op_entry *entry, uint64_t *hashes)
{
    size_t count = 0;
    for (const char *line = entry->content, *end = line + entry->size; line < end;) {
        const char *newline = memchr(line, '\n', (size_t)(end - line)), *next = newline != NULL ? newline + 1 : end;
        size_t length = (size_t)(next - line);
        for (; length > 0 && strchr(" \t\r\n", line[length - 1]) != NULL; length--) {
        }
        size_t indent = 0;
        for (; indent < length && (line[indent] == ' ' || line[indent] == '\t'); indent++) {
        }
        if (length > 0 && hashes != NULL) {
            hashes[count] = dl_hash64(line + indent, length - indent, 0);
        }
        count += length > 0 ? 1 : 0;
        line = next;
    }
    if (hashes != NULL) {
        qsort(hashes, count, sizeof *hashes, by_value);
    }
    return count;
}

/* The share of the old file's lines that the new one has too. Without memory it is 0, which errs on the safe side. */
static double kept_share(const struct op_entry *old, const struct op_entry *now)
{
    size_t old_count = hash_lines(old, NULL), new_count = hash_lines(now, NULL), kept = 0;
    DL_AUTO_FREE uint64_t *hashes = calloc(old_count + new_count + 1, sizeof *hashes);
    if (hashes == NULL || old_count == 0) {
        return 0;
    }
    (void)hash_lines(old, hashes);
    (void)hash_lines(now, hashes + old_count);
    for (size_t i = 0; i < old_count; i++) {
        kept += bsearch(&hashes[i], hashes + old_count, new_count, sizeof *hashes, by_value) != NULL ? 1 : 0;
    }
    return (double)kept / (double)old_count;
}

static void note(struct op_difference *out, const char *how, const char *path, bool is_code)
{
    char plain[PATH_MAX];
    snprintf(plain, sizeof plain, "%s", path);
    dl_text_make_plain(plain, false);
    if (out->code_count + out->stray_count < LISTED_MAX) {
        dl_buf_printf(&out->list, "  %-8s %s\n", how, plain);
    }
    *(is_code ? &out->code_count : &out->stray_count) += 1;
}

static void compare(const struct op_entry *old, const struct op_entry *now, const char *job, struct tally *tally,
                    struct op_difference *out)
{
    bool has_same_bytes = now != NULL && now->size == old->size && memcmp(now->content, old->content, old->size) == 0;
    bool is_code = !is_stray(old, job) && !(is_fresh_output(old) && now != NULL && is_stray(now, job));
    if (!has_same_bytes || now->is_executable != old->is_executable) {
        note(out, now != NULL ? "changed" : "removed", old->path, is_code);
    }
    if (is_code) {
        double share = has_same_bytes ? 1 : now != NULL ? kept_share(old, now) : 0;
        double lines = DL_MIN((double)hash_lines(old, NULL), LINES_WEIGHT_MAX);
        *tally = (struct tally){tally->files + 1, tally->kept_files + share, tally->lines + lines,
                                tally->kept_lines + share * lines};
    }
}

enum dl_rc op_difference_find(const struct op_archive *stored, const struct op_archive *here, const char *job,
                              struct op_difference *out, struct dl_err *err)
{
    struct op_entries before = {0}, after = {0};
    struct tally tally = {0};
    *out = (struct op_difference){0};
    dl_buf_init(&out->list, LIST_BYTES_MAX);
    enum dl_rc rc = op_archive_read(stored, &before, err);
    rc = rc == DL_OK ? op_archive_read(here, &after, err) : rc;
    for (size_t i = 0; rc == DL_OK && i < before.count; i++) {
        const struct op_entry *old = &before.items[i], *now = op_entries_find(&after, old->path);
        if (now != NULL || !op_listing_is_generated(old->path)) { /* Earlier versions shipped exports. */
            compare(old, now, job, &tally, out);
        }
    }
    for (size_t i = 0; rc == DL_OK && i < after.count; i++) {
        const struct op_entry *now = &after.items[i];
        if (op_entries_find(&before, now->path) == NULL) {
            note(out, "added", now->path, !is_stray(now, job) && !is_fresh_output(now));
        }
    }
    if (out->code_count + out->stray_count > LISTED_MAX) {
        dl_buf_printf(&out->list, "  and %zu more\n", out->code_count + out->stray_count - LISTED_MAX);
    }
    out->is_related =
        tally.kept_files >= RELATED_SHARE * tally.files && tally.kept_lines >= RELATED_SHARE * tally.lines;
    op_entries_release(&before);
    op_entries_release(&after);
    return rc;
}
