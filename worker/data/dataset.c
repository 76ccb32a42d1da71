/* The job's data: training sequences and validation sequences over the streams of tokens that its files are. */
#include "worker/data/dataset.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "worker/data/token_stream.h"

#define MAPPED_MAX 30000 /* For each of the two streams. Linux lets a process have 65,530 mappings. */

struct wk_dataset {
    uint32_t vocab_size;
    struct wk_token_stream training;
    struct wk_token_stream validation; /* Empty: the tail of `training`. */
    struct wk_dataset_view view;
};

static enum dl_rc list_files(struct wk_dataset *dataset, const struct dl_data_spec *data, struct dl_err *err)
{
    struct wk_file_list *training = &dataset->training.names, *validation = &dataset->validation.names;
    enum dl_rc rc = wk_file_list_add(validation, &data->validation_paths, NULL, err);
    rc = rc == DL_OK ? wk_file_list_add(training, &data->paths, validation, err) : rc;
    return rc == DL_OK && training->count == 0 ? dl_err_set(err, DL_EINVAL,
                                                            "every file of spec.training.data.paths is one of "
                                                            "validationPaths, too: nothing is left to train on")
                                               : rc;
}

/* Many skipped records usually mean that textField names the wrong field. */
static void report_skipped(const struct wk_token_stream *stream, const char *field)
{
    const struct wk_token_file *first = NULL;
    uint64_t records = 0, skipped = 0;
    for (uint32_t i = 0; i < stream->files; i++) {
        records += stream->file[i].jsonl.records;
        skipped += stream->file[i].jsonl.skipped;
        first = first == NULL && skipped > 0 ? &stream->file[i] : first;
    }
    if (first != NULL) {
        dl_warn("skipped %" PRIu64 " of %" PRIu64
                " records whose field \"%s\" is null or empty, first at %s, line %" PRIu64
                "; spec.training.data.textField selects the field",
                skipped, records, field, first->path, first->jsonl.first_skipped_line);
    }
}

static enum dl_rc open_streams(struct wk_dataset *dataset, const struct dl_data_spec *data, uint64_t unpacked_bytes_max,
                               struct dl_err *err)
{
    struct wk_token_options options = {.format = data->format,
                                       .text_field = data->text_field,
                                       .unpacked_bytes_max = unpacked_bytes_max,
                                       .mapped_max = MAPPED_MAX};
    uint64_t check_bytes = WK_DATASET_CHECK_BYTES_MAX;
    enum dl_rc rc = wk_token_stream_open(&dataset->training, &options, dataset->vocab_size, &check_bytes, err);
    if (rc == DL_OK && dataset->validation.names.count > 0) {
        options.unpacked_bytes_max -= DL_MIN(unpacked_bytes_max, dataset->training.unpacked_bytes);
        rc = wk_token_stream_open(&dataset->validation, &options, dataset->vocab_size, &check_bytes, err);
        rc =
            rc == DL_OK ? wk_token_stream_same_kind(&dataset->training.file[0], &dataset->validation.file[0], err) : rc;
    }
    return rc;
}

/* "the data (3 files, the first is a.txt) holds" */
static enum dl_rc too_short(const struct wk_token_stream *stream, const char *what, uint64_t wanted, uint32_t length,
                            struct dl_err *err)
{
    return dl_err_set(err, DL_EINVAL,
                      "the %s (%u file%s, the first is %s) holds %" PRIu64 " tokens, but %" PRIu64
                      " are needed with sequenceLength %u; use more data or a shorter sequence",
                      what, stream->files, stream->files == 1 ? "" : "s", stream->file[0].path, stream->tokens, wanted,
                      length);
}

static enum dl_rc split(struct wk_dataset *dataset, const struct dl_data_spec *data, struct dl_err *err)
{
    struct wk_dataset_view *view = &dataset->view;
    const struct wk_token_stream *training = &dataset->training, *validation = &dataset->validation;
    uint64_t sequence = (uint64_t)view->sequence_length + 1;
    bool has_own = validation->files > 0;
    if (training->tokens < (has_own ? 1 : 2) * sequence) {
        return too_short(training, "data", (has_own ? 1 : 2) * sequence, view->sequence_length, err);
    }
    if (has_own && validation->tokens < sequence) {
        return too_short(validation, "validation data", sequence, view->sequence_length, err);
    }
    uint64_t tail = (uint64_t)((double)training->tokens * data->validation_fraction);
    tail = has_own ? 0 : DL_MIN(DL_MAX(tail, sequence), training->tokens - sequence);
    view->files = training->files;
    view->validation_files = validation->files;
    view->tokens = training->tokens + validation->tokens;
    view->training_tokens = training->tokens - tail;
    view->validation_tokens = has_own ? validation->tokens : tail;
    view->training_sequences = view->training_tokens / sequence;
    view->validation_sequences =
        (uint32_t)DL_MIN(view->validation_tokens / sequence, (uint64_t)data->validation_sequences);
    view->unpacked_bytes = training->unpacked_bytes + validation->unpacked_bytes;
    view->content = training->content;
    view->kind = training->file[0].kind;
    return DL_OK;
}

enum dl_rc wk_dataset_open(const struct dl_data_spec *data, const struct dl_model_spec *model,
                           uint64_t unpacked_bytes_max, struct wk_dataset **out, struct dl_err *err)
{
    if (data->paths.count == 0) {
        return dl_err_set(err, DL_EINVAL, "spec.training.data.paths is empty; name at least one file");
    }
    struct wk_dataset *dataset = calloc(1, sizeof *dataset);
    if (dataset == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the data's table of files");
    }
    dataset->vocab_size = model->vocab_size;
    dataset->view.sequence_length = model->sequence_length;
    enum dl_rc rc = list_files(dataset, data, err);
    rc = rc == DL_OK ? open_streams(dataset, data, unpacked_bytes_max, err) : rc;
    report_skipped(&dataset->training, data->text_field);
    report_skipped(&dataset->validation, data->text_field);
    rc = rc == DL_OK ? split(dataset, data, err) : rc;
    if (rc != DL_OK) {
        wk_dataset_close(dataset);
        return rc;
    }
    *out = dataset;
    return DL_OK;
}

void wk_dataset_close(struct wk_dataset *dataset)
{
    if (dataset != NULL) {
        wk_token_stream_close(&dataset->training);
        wk_token_stream_close(&dataset->validation);
        free(dataset);
    }
}

void wk_dataset_view(const struct wk_dataset *dataset, struct wk_dataset_view *view)
{
    *view = dataset->view;
}

void wk_dataset_identity(const struct wk_dataset *dataset, uint64_t seed, uint32_t revision, char *out, size_t size)
{
    const struct wk_dataset_view *view = &dataset->view;
    snprintf(out, size,
             "revision=%" PRIu32 " files=%" PRIu32 " tokens=%" PRIu64 " content=%016" PRIx64 " held_out=%" PRIu64
             " sequence=%" PRIu32 " seed=%" PRIu64,
             revision, view->files, dataset->training.tokens, view->content,
             dataset->training.tokens - view->training_tokens, view->sequence_length, seed);
}

bool wk_dataset_begins_with(const struct wk_dataset *dataset, uint64_t files, uint64_t tokens, uint64_t content)
{
    const struct wk_token_stream *stream = &dataset->training;
    return files > 0 && files <= stream->files && stream->starts[files] == tokens && stream->contents[files] == content;
}

static enum dl_rc read_sequence(const struct wk_dataset *dataset, const struct wk_token_stream *stream, uint64_t start,
                                uint32_t *tokens, uint32_t *targets, struct dl_err *err)
{
    uint32_t length = dataset->view.sequence_length;
    enum dl_rc rc = wk_token_stream_read(stream, start, length, dataset->vocab_size, tokens, err);
    if (rc != DL_OK) {
        return rc;
    }
    memcpy(targets, tokens + 1, (length - 1) * sizeof *targets);
    return wk_token_stream_read(stream, start + length, 1, dataset->vocab_size, targets + length - 1, err);
}

uint64_t wk_dataset_training_start(const struct wk_dataset *dataset, uint64_t index)
{
    assert(index < dataset->view.training_sequences);
    return index * (dataset->view.sequence_length + 1);
}

uint64_t wk_dataset_validation_start(const struct wk_dataset *dataset, uint32_t index)
{
    const struct wk_dataset_view *view = &dataset->view;
    assert(index < view->validation_sequences);
    uint64_t room = view->validation_tokens - (view->sequence_length + 1);
    uint64_t offset = view->validation_sequences == 1 ? 0 : room * index / (view->validation_sequences - 1);
    return (view->validation_files > 0 ? 0 : view->training_tokens) + offset;
}

enum dl_rc wk_dataset_training(const struct wk_dataset *dataset, uint64_t index, uint32_t *tokens, uint32_t *targets,
                               struct dl_err *err)
{
    return read_sequence(dataset, &dataset->training, wk_dataset_training_start(dataset, index), tokens, targets, err);
}

enum dl_rc wk_dataset_validation(const struct wk_dataset *dataset, uint32_t index, uint32_t *tokens, uint32_t *targets,
                                 struct dl_err *err)
{
    const struct wk_token_stream *stream =
        dataset->view.validation_files > 0 ? &dataset->validation : &dataset->training;
    return read_sequence(dataset, stream, wk_dataset_validation_start(dataset, index), tokens, targets, err);
}
