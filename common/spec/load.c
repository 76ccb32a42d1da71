/* A manifest's text and files: finds the job among their documents, and hands it to the reader of fields
 * (spec_parse.c). */
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/bucket/url.h"
#include "common/mem.h"
#include "common/spec/document.h"
#include "common/spec/internal.h"
#include "common/spec/recorded.h"

/* --- the job among the documents of a manifest --- */

struct search {
    const char *wanted; /* The name of the job that is meant, or NULL. */
    const struct dl_node *found;
    uint32_t jobs;        /* Jobs of the wanted name; without a name, all. */
    struct dl_buf *names; /* Names of all jobs, for the error. */
};

static const char *text_of(const struct dl_node *map, const char *key)
{
    const struct dl_node *node = dl_node_get(map, key);
    return node != NULL && node->kind == DL_NODE_SCALAR ? node->text : "";
}

static void look_at(struct search *search, const struct dl_node *object)
{
    if (strcmp(text_of(object, "kind"), DL_SPEC_KIND) != 0) {
        return;
    }
    const char *name = text_of(dl_node_get(object, "metadata"), "name");
    dl_buf_printf(search->names, "%s'%.63s'", search->names->size > 0 ? ", " : "", name);
    if (search->wanted == NULL || strcmp(search->wanted, name) == 0) {
        search->found = search->found == NULL ? object : search->found;
        search->jobs++;
    }
}

/* A manifest may hold what belongs to a job, too: a namespace, a claim, a config map. A lone document is taken for a
 * job whatever it is, so that its errors are told. */
static enum dl_rc find_job(const struct dl_node *documents, const char *origin, const char *wanted,
                           const struct dl_node **out, struct dl_err *err)
{
    struct dl_buf names;
    dl_buf_init(&names, 300); /* As many as an error can show. */
    struct search search = {.wanted = wanted, .names = &names};
    bool is_list = false;
    for (const struct dl_node *document = documents; document != NULL; document = document->next) {
        const char *kind = text_of(document, "kind"); /* "List" from kubectl, or a list of this kind. */
        const struct dl_node *items =
            strcmp(kind, "List") == 0 || strcmp(kind, DL_SPEC_KIND "List") == 0 ? dl_node_get(document, "items") : NULL;
        is_list = is_list || items != NULL;
        for (const struct dl_node *item = items != NULL ? items->first : NULL; item != NULL; item = item->next) {
            look_at(&search, item);
        }
        look_at(&search, document);
    }
    enum dl_rc rc = DL_OK;
    if (search.jobs == 1) {
        *out = search.found;
    } else if (search.jobs > 1 && wanted == NULL) {
        rc = dl_err_set(err, DL_EINVAL, "%s: %u jobs, %s: say which one is meant, as in %s#%.63s", origin, search.jobs,
                        names.size > 0 ? names.data : "many", strcmp(origin, "-") == 0 ? "/dev/stdin" : origin,
                        text_of(dl_node_get(search.found, "metadata"), "name"));
    } else if (search.jobs > 1) {
        rc = dl_err_set(err, DL_EINVAL, "%s: %u jobs are called '%.63s'", origin, search.jobs, wanted);
    } else if (wanted != NULL) {
        rc = dl_err_set(err, DL_EINVAL, "%s: no job is called '%.63s'; there is %s", origin, wanted,
                        names.size > 0 ? names.data : "none");
    } else if (documents->next != NULL || is_list) {
        rc = dl_err_set(err, DL_EINVAL, "%s: none of its documents is a %s", origin, DL_SPEC_KIND);
    } else {
        *out = documents;
    }
    dl_buf_release(&names);
    return rc;
}

/* Where a manifest's text comes from. */
struct source {
    const char *text;
    size_t size;
    const char *origin, *wanted; /* The job's name where there are several, or NULL. */
    struct dl_spec_reading how;
    struct dl_buf *document; /* Gets the job's document as JSON; may be NULL. */
};

static enum dl_rc parse(const struct source *source, struct dl_spec **out, struct dl_spec_warnings *warnings,
                        struct dl_err *err)
{
    struct dl_err unused = {.rc = DL_OK};
    err = err != NULL ? err : &unused;
    if (source->size > DL_SPEC_BYTES_MAX) {
        return dl_err_set(err, DL_EINVAL, "%s: %zu bytes; a manifest has at most %d", source->origin, source->size,
                          DL_SPEC_BYTES_MAX);
    }
    struct dl_node *documents = NULL;
    const struct dl_node *job = NULL;
    enum dl_rc rc = dl_yaml_parse_all(source->text, source->size, source->origin, &documents, err);
    if (rc == DL_OK && documents == NULL) {
        rc = dl_err_set(err, DL_EINVAL, "%s: empty; a %s manifest is expected", source->origin, DL_SPEC_KIND);
    }
    if (rc == DL_OK) {
        rc = find_job(documents, source->origin, source->wanted, &job, err);
    }
    if (rc == DL_OK) {
        rc = dl_spec_read(job, source->origin, &source->how, out, warnings, err);
    }
    if (rc == DL_OK && source->document != NULL) {
        dl_node_to_json(job, source->document);
    }
    dl_node_free(documents);
    return rc;
}

enum dl_rc dl_spec_parse(const char *text, size_t size, const char *origin, struct dl_spec **out,
                         struct dl_spec_warnings *warnings, struct dl_err *err)
{
    return parse(&(struct source){.text = text, .size = size, .origin = origin}, out, warnings, err);
}

enum dl_rc dl_spec_parse_stored(const char *text, size_t size, const char *origin, struct dl_spec **out,
                                struct dl_err *err)
{
    return parse(&(struct source){.text = text, .size = size, .origin = origin, .how.is_stored = true}, out, NULL, err);
}

enum dl_rc dl_spec_parse_recorded(const char *text, size_t size, const char *origin, struct dl_spec **out,
                                  struct dl_err *err)
{
    const struct dl_spec_reading how = {.is_stored = true, .is_recorded = true};
    return parse(&(struct source){.text = text, .size = size, .origin = origin, .how = how}, out, NULL, err);
}

/* --- files --- */

enum dl_rc dl_spec_place_data(struct dl_spec *spec, const char *folder, struct dl_err *err)
{
    struct dl_data_spec *data = &spec->training.data;
    struct dl_path_list *const lists[] = {&data->paths, &data->validation_paths};
    static const char *const fields[] = {"spec.training.data.paths", "spec.training.data.validationPaths"};
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        struct dl_path_list placed;
        enum dl_rc rc = dl_path_list_copy(lists[i], folder, fields[i], &placed, err);
        if (rc != DL_OK) {
            return rc;
        }
        free(lists[i]->items);
        *lists[i] = placed;
    }
    return dl_spec_place_weights(spec, folder, err);
}

enum dl_rc dl_spec_place_weights(struct dl_spec *spec, const char *folder, struct dl_err *err)
{
    char *path = spec->training.initial_weights, relative[DL_SPEC_WEIGHTS_MAX];
    if (path[0] == 0 || path[0] == '/' || dl_is_bucket_url(path)) {
        return DL_OK;
    }
    memcpy(relative, path, sizeof relative);
    int length = snprintf(path, DL_SPEC_WEIGHTS_MAX, "%s/%s", folder, relative);
    return length < DL_SPEC_WEIGHTS_MAX ? DL_OK
                                        : dl_err_set(err, DL_EINVAL,
                                                     "spec.training.initialWeights: with its folder the path has %d "
                                                     "characters, at most %d are possible",
                                                     length, DL_SPEC_WEIGHTS_MAX - 1);
}

/* The folder that relative data paths are seen from: the manifest's, or for one that comes from a pipe or standard
 * input the working folder. */
static char *folder_of(const char *path)
{
    struct stat info;
    bool is_device = strncmp(path, "/dev/", 5) == 0 && strncmp(path, "/dev/shm/", 9) != 0;
    if (strcmp(path, "-") == 0 || is_device || stat(path, &info) != 0 || !S_ISREG(info.st_mode)) {
        return realpath(".", NULL);
    }
    char *real = realpath(path, NULL);
    char *slash = real != NULL ? strrchr(real, '/') : NULL;
    if (slash != NULL) {
        *slash = 0;
    }
    return real;
}

/* Data paths as seen from the manifest's folder. */
static enum dl_rc make_absolute(struct dl_spec *spec, const char *path, struct dl_err *err)
{
    DL_AUTO_FREE char *real = folder_of(path);
    if (real == NULL) {
        return dl_err_errno(err, DL_EIO, errno, "%s: cannot tell its folder", path);
    }
    enum dl_rc rc = dl_spec_place_data(spec, real, err);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "%s", path);
}

/* At most one byte more than a manifest may have, so that a longer file is seen to be longer. */
static enum dl_rc read_file(const char *path, char *text, size_t *size, struct dl_err *err)
{
    bool is_input = strcmp(path, "-") == 0;
    FILE *file = is_input ? stdin : fopen(path, "rbe");
    if (file == NULL) {
        return dl_err_errno(err, errno == ENOENT ? DL_ENOTFOUND : DL_EIO, errno, "job manifest %s: cannot be opened",
                            path);
    }
    *size = fread(text, 1, DL_SPEC_BYTES_MAX + 1, file);
    int read_errno = ferror(file) ? errno : 0;
    if (!is_input) {
        fclose(file);
    }
    return read_errno == 0 ? DL_OK : dl_err_errno(err, DL_EIO, read_errno, "job manifest %s: cannot be read", path);
}

/* "jobs.yaml#small" is the job `small` of jobs.yaml, unless a file is called so. NULL: no memory. */
static char *split_name(const char *path, const char **name)
{
    char *copy = strdup(path);
    char *hash = copy != NULL && access(path, F_OK) != 0 ? strrchr(copy, '#') : NULL;
    *name = NULL;
    if (hash != NULL && hash != copy && hash[1] != 0) {
        *hash = 0;
        *name = hash + 1;
    }
    return copy;
}

static enum dl_rc load(const char *wanted, struct dl_spec_reading how, struct dl_buf *document, struct dl_spec **out,
                       struct dl_spec_warnings *warnings, struct dl_err *err)
{
    const char *name = NULL;
    DL_AUTO_FREE char *path = split_name(wanted, &name);
    DL_AUTO_FREE char *text = malloc(DL_SPEC_BYTES_MAX + 1);
    if (text == NULL || path == NULL) {
        return dl_err_set(err, DL_ENOMEM, "job manifest %s: no memory to read it", wanted);
    }
    size_t size = 0;
    enum dl_rc rc = read_file(path, text, &size, err);
    struct dl_spec *spec = NULL;
    if (rc == DL_OK) {
        rc = parse(
            &(struct source){
                .text = text, .size = size, .origin = path, .wanted = name, .how = how, .document = document},
            &spec, warnings, err);
    }
    if (rc == DL_OK) {
        rc = make_absolute(spec, path, err);
    }
    if (rc != DL_OK) {
        dl_spec_free(spec);
        return rc;
    }
    *out = spec;
    return DL_OK;
}

enum dl_rc dl_spec_load(const char *wanted, struct dl_spec **out, struct dl_spec_warnings *warnings, struct dl_err *err)
{
    return load(wanted, (struct dl_spec_reading){0}, NULL, out, warnings, err);
}

enum dl_rc dl_spec_load_document(const char *wanted, struct dl_buf *document, struct dl_spec **out,
                                 struct dl_spec_warnings *warnings, struct dl_err *err)
{
    return load(wanted, (struct dl_spec_reading){0}, document, out, warnings, err);
}

enum dl_rc dl_spec_load_recorded(const char *path, struct dl_spec **out, struct dl_spec_warnings *warnings,
                                 struct dl_err *err)
{
    return load(path, (struct dl_spec_reading){.is_recorded = true}, NULL, out, warnings, err);
}

enum dl_rc dl_spec_load_resumed(const char *path, const struct dl_spec *before, struct dl_spec **out,
                                struct dl_spec_warnings *warnings, struct dl_err *err)
{
    return load(path, (struct dl_spec_reading){.before = before}, NULL, out, warnings, err);
}
