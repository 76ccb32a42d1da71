/* Reads the losses that an evaluator has written down. Its record is complete; what the supervisor
 * polls may lack some. */
#include "cli/view/evaluations.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/run_folder/rundir.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/json.h"

#define EVALUATIONS_BYTES_MAX (16u * 1024 * 1024)

bool op_evaluations_read(const char *folder, struct op_view_point **out, uint32_t *out_count)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err err;
    snprintf(path, sizeof path, "%.*s/final/evaluations.jsonl", OP_PATH_MAX - 64, folder);
    if (dl_file_read(path, EVALUATIONS_BYTES_MAX, &text, &size, &err) != DL_OK) {
        return false;
    }
    uint32_t lines = 0;
    for (const char *at = text; *at != 0; at++) {
        lines += *at == '\n' ? 1 : 0;
    }
    DL_AUTO_FREE struct op_view_point *points = calloc(lines + 1, sizeof *points);
    uint32_t count = 0;
    for (char *line = text, *end; points != NULL && (end = strchr(line, '\n')) != NULL; line = end + 1) {
        cJSON *tree = NULL;
        if (dl_json_parse(line, (size_t)(end - line), &tree, &err) != DL_OK) {
            continue; /* Torn by a crash of the evaluator. */
        }
        struct op_view_point point = {.seconds = dl_json_double(tree, "seconds", NAN),
                                      .tokens = dl_json_u64(tree, "tokens", 0),
                                      .round = dl_json_u64(tree, "round", 0),
                                      .loss = dl_json_double(tree, "loss", NAN)};
        cJSON_Delete(tree);
        if (isfinite(point.loss)) {
            points[count++] = point;
        }
    }
    if (count == 0) {
        return false;
    }
    *out = dl_take(points);
    *out_count = count;
    return true;
}

double op_evaluations_at(const struct op_view_point *points, uint32_t count, uint64_t tokens)
{
    for (uint32_t i = 0; i < count; i++) {
        const struct op_view_point *after = &points[i], *before = &points[i > 0 ? i - 1 : 0];
        if (after->tokens >= tokens) {
            double width = (double)after->tokens - (double)before->tokens;
            double share = width > 0 ? ((double)tokens - (double)before->tokens) / width : 1;
            return before->loss + fmax(share, 0) * (after->loss - before->loss);
        }
    }
    /* Runs of the same budget end a few steps apart. */
    bool is_close = count > 0 && (double)tokens <= 1.02 * (double)points[count - 1].tokens;
    return is_close ? points[count - 1].loss : NAN;
}
