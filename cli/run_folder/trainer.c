/* Finds the programs of a run whose trainer is the user's own, and keeps their command lines with the run. */
#include "cli/run_folder/trainer.h"

#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <wordexp.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/json.h"

#define FILE_BYTES_MAX (4u << 20)

/* --- lists of words --- */

static void free_words(char **words)
{
    for (size_t i = 0; words != NULL && words[i] != NULL; i++) {
        free(words[i]);
    }
    free(words);
}

static enum dl_rc copy_words(char *const *words, size_t count, char ***out, struct dl_err *err)
{
    if (count == 0 || count > OP_TRAINER_ARGUMENTS_MAX) {
        return dl_err_set(err, DL_EINVAL, "a command line has %zu words: it needs a program, and at most %d are taken",
                          count, OP_TRAINER_ARGUMENTS_MAX);
    }
    char **copy = calloc(count + 1, sizeof *copy);
    bool is_whole = copy != NULL;
    for (size_t i = 0; is_whole && i < count; i++) {
        copy[i] = strdup(words[i]);
        is_whole = copy[i] != NULL;
    }
    if (!is_whole) {
        free_words(copy);
        return dl_err_set(err, DL_ENOMEM, "no memory for the command line of %s", words[0]);
    }
    *out = copy;
    return DL_OK;
}

/* --- finding programs --- */

static bool is_program(const char *path)
{
    struct stat info;
    return stat(path, &info) == 0 && S_ISREG(info.st_mode) && access(path, X_OK) == 0;
}

/* As a shell looks for a command. False: no folder of PATH has it. */
static bool find_in_path(const char *name, char out[OP_PATH_MAX])
{
    const char *folders = getenv("PATH");
    DL_AUTO_FREE char *copy = strdup(folders != NULL ? folders : "/usr/local/bin:/usr/bin:/bin");
    char *rest = copy;
    for (char *folder; copy != NULL && (folder = strsep(&rest, ":")) != NULL;) {
        int length = snprintf(out, OP_PATH_MAX, "%s/%s", folder[0] != 0 ? folder : ".", name);
        if (length < OP_PATH_MAX && is_program(out)) {
            return true;
        }
    }
    return false;
}

/* What somebody may have meant who named a program that is not there. */
static void suggest(const char *name, char out[OP_PATH_MAX])
{
    char other[OP_PATH_MAX], path[OP_PATH_MAX];
    const char *dot = strrchr(name, '.');
    out[0] = 0;
    if (dot != NULL && strcmp(dot, ".py") == 0) {
        snprintf(out, OP_PATH_MAX, "; a Python script is started with `-- python3 %.1000s`", name);
    } else if (snprintf(other, sizeof other, "%s3", name) < OP_PATH_MAX && find_in_path(other, path)) {
        snprintf(out, OP_PATH_MAX, "; there is %.1000s", other);
    }
}

/* The script that an interpreter or torchrun is to run. It would complain in the log of each learner only. */
static enum dl_rc find_script(char *const *words, struct dl_err *err)
{
    for (uint32_t i = 1; words[i] != NULL && strcmp(words[i], "-c") != 0 && strcmp(words[i], "-m") != 0; i++) {
        const char *dot = strrchr(words[i], '.');
        if (words[i][0] != '-' && dot != NULL && strcmp(dot, ".py") == 0) {
            return access(words[i], F_OK) == 0
                       ? DL_OK
                       : dl_err_set(err, DL_ENOTFOUND, "there is no script %s here, for %s", words[i], words[0]);
        }
    }
    return DL_OK;
}

/* Replaces words[0] by the program's path. */
static enum dl_rc find_program(char **words, struct dl_err *err)
{
    char path[OP_PATH_MAX], hint[OP_PATH_MAX];
    bool has_folder = strchr(words[0], '/') != NULL;
    if (has_folder ? is_program(words[0]) : find_in_path(words[0], path)) {
        char *found = has_folder ? NULL : strdup(path);
        if (found != NULL) {
            free(words[0]);
            words[0] = found;
        }
        return has_folder || found != NULL ? find_script(words, err)
                                           : dl_err_set(err, DL_ENOMEM, "no memory for a path");
    }
    suggest(words[0], hint);
    if (has_folder && access(words[0], F_OK) == 0) {
        return dl_err_set(err, DL_EDENIED, "%s cannot be executed%s", words[0], hint);
    }
    return dl_err_set(err, DL_ENOTFOUND, "there is no program %s%s%s", words[0],
                      has_folder ? "" : " in the folders of PATH", hint);
}

/* --- making --- */

enum dl_rc op_trainer_split(const char *text, char ***out, struct dl_err *err)
{
    wordexp_t words = {0};
    int code = wordexp(text, &words, WRDE_NOCMD);
    enum dl_rc rc = DL_OK;
    if (code == WRDE_NOSPACE) {
        rc = dl_err_set(err, DL_ENOMEM, "--evaluator: no memory");
    } else if (code != 0 || words.we_wordc == 0) {
        rc = dl_err_set(err, DL_EINVAL,
                        "--evaluator '%.200s': give one program with its arguments, such as \"python3 eval.py\"; for "
                        "more than that put it into a script",
                        text);
    } else {
        rc = copy_words(words.we_wordv, words.we_wordc, out, err);
    }
    if (code == 0 || code == WRDE_NOSPACE) {
        wordfree(&words);
    }
    return rc;
}

enum dl_rc op_trainer_make(char *const *learner, const char *evaluator, struct op_trainer *out, struct dl_err *err)
{
    struct op_trainer made = {0};
    size_t count = 0;
    while (learner[count] != NULL) {
        count++;
    }
    enum dl_rc rc = copy_words(learner, count, &made.learner, err);
    rc = rc == DL_OK ? find_program(made.learner, err) : rc;
    rc = rc == DL_OK && evaluator != NULL ? op_trainer_split(evaluator, &made.evaluator, err) : rc;
    if (rc == DL_OK && made.evaluator != NULL && (rc = find_program(made.evaluator, err)) != DL_OK) {
        dl_err_wrap(err, "--evaluator");
    }
    if (rc == DL_OK && (made.folder = realpath(".", NULL)) == NULL) {
        rc = dl_err_errno(err, DL_EIO, errno, "find the working folder");
    }
    if (rc != DL_OK) {
        op_trainer_release(&made);
        return rc;
    }
    *out = made;
    return DL_OK;
}

enum dl_rc op_trainer_parse_ranks(const char *text, struct op_sizes *out, struct dl_err *err)
{
    uint32_t numbers[] = {0, 0, 1}, count = 0;
    const char *at = text;
    char *end = NULL;
    do {
        unsigned long number = strtoul(at, &end, 10);
        numbers[count++] = number <= OP_RANKS_MAX ? (uint32_t)number : 0;
        at = end + 1;
    } while (*end == ':' && count < DL_COUNT_OF(numbers));
    struct op_sizes sizes = {.min = numbers[0], .max = numbers[count > 1 ? 1 : 0], .step = numbers[2]};
    if (*end != 0 || !op_sizes_are_valid(sizes)) {
        return dl_err_set(err, DL_EINVAL,
                          "--nproc %.40s: give 1 to %d processes a learner, or a range MIN:MAX[:STEP] whose steps lead "
                          "from MIN to MAX",
                          text, OP_RANKS_MAX);
    }
    *out = sizes;
    return DL_OK;
}

static void add_field(char out[OP_UNHEEDED_MAX], bool is_set, const char *field)
{
    size_t used = strlen(out);
    if (is_set) {
        snprintf(out + used, OP_UNHEEDED_MAX - used, "%s%s", used > 0 ? ", " : "", field);
    }
}

void op_trainer_unheeded(const struct dl_spec *spec, char out[OP_UNHEEDED_MAX])
{
    static const char plain[] = "{\"apiVersion\": \"diloco.dev/v1alpha1\", \"kind\": \"DecoupledDiLoCoJob\", "
                                "\"metadata\": {\"name\": \"plain\"}, \"spec\": {\"training\": {\"tokenBudget\": 1}}}";
    struct dl_spec *defaults = NULL;
    struct dl_err err;
    out[0] = 0;
    add_field(out, spec->training.data.paths.count > 0, "training.data.paths");
    add_field(out, spec->training.initial_weights[0] != 0, "training.initialWeights");
    if (dl_spec_parse(plain, sizeof plain - 1, "defaults", &defaults, NULL, &err) == DL_OK) {
        const struct dl_inner_spec *own = &spec->training.inner, *usual = &defaults->training.inner;
        bool is_set = own->learning_rate != usual->learning_rate || own->warmup_steps != usual->warmup_steps ||
                      own->weight_decay != usual->weight_decay || own->clip_norm != usual->clip_norm;
        add_field(out, is_set, "training.innerOptimizer");
        dl_spec_free(defaults);
    }
}

void op_trainer_release(struct op_trainer *trainer)
{
    free_words(trainer->learner);
    free_words(trainer->evaluator);
    free(trainer->folder);
    *trainer = (struct op_trainer){0};
}

/* --- keeping --- */

static void put_words(struct dl_json_out *out, const char *key, char *const *words)
{
    if (words == NULL) {
        return;
    }
    dl_json_array_begin(out, key);
    for (; *words != NULL; words++) {
        dl_json_put_bytes(out, NULL, *words);
    }
    dl_json_array_end(out);
}

enum dl_rc op_trainer_save(const struct op_trainer *trainer, const struct op_rundir *dir, struct dl_err *err)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    put_words(&out, "learner", trainer->learner);
    put_words(&out, "evaluator", trainer->evaluator);
    dl_json_put_bytes(&out, "folder", trainer->folder);
    dl_json_put_u64(&out, "ranks", trainer->ranks.max);
    if (trainer->ranks.min < trainer->ranks.max) {
        dl_json_put_u64(&out, "minRanks", trainer->ranks.min);
        dl_json_put_u64(&out, "ranksStep", trainer->ranks.step);
    }
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    return text == NULL ? dl_err_set(err, DL_ENOMEM, "no memory for " OP_TRAINER_FILE)
                        : op_rundir_write(dir, OP_TRAINER_FILE, text, 0666, err);
}

/* Leaves `*out` NULL when the list is missing or empty. */
static enum dl_rc get_words(const cJSON *tree, const char *key, char ***out, struct dl_err *err)
{
    const cJSON *list = cJSON_GetObjectItemCaseSensitive(tree, key), *item;
    int count = cJSON_GetArraySize(list), used = 0;
    DL_AUTO_FREE char **words = calloc((size_t)count + 1, sizeof *words); /* Borrowed from the tree. */
    if (words == NULL || count == 0) {
        return words == NULL ? dl_err_set(err, DL_ENOMEM, "no memory for a command line") : DL_OK;
    }
    cJSON_ArrayForEach(item, list)
    {
        if (!cJSON_IsString(item)) {
            return dl_err_set(err, DL_EINVAL, "%s holds something else than texts", key);
        }
        words[used++] = item->valuestring;
    }
    return copy_words(words, (size_t)used, out, err);
}

enum dl_rc op_trainer_load(const char *run, struct op_trainer *out, struct dl_err *err)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct op_trainer read = {0};
    cJSON *tree = NULL;
    snprintf(path, sizeof path, "%s/" OP_TRAINER_FILE, run);
    if (access(path, F_OK) != 0) {
        *out = read;
        return DL_OK;
    }
    enum dl_rc rc = dl_file_read(path, FILE_BYTES_MAX, &text, &size, err);
    rc = rc == DL_OK ? dl_json_parse(text, size, &tree, err) : rc;
    rc = rc == DL_OK ? get_words(tree, "learner", &read.learner, err) : rc;
    if (rc == DL_OK && read.learner == NULL) {
        rc = dl_err_set(err, DL_EINVAL, "it names no program");
    }
    rc = rc == DL_OK ? get_words(tree, "evaluator", &read.evaluator, err) : rc;
    if (rc == DL_OK && (read.folder = strdup(dl_json_text(tree, "folder", "."))) == NULL) {
        rc = dl_err_set(err, DL_ENOMEM, "no memory for a path");
    }
    if (rc == DL_OK && access(read.folder, X_OK) != 0) {
        rc = dl_err_errno(err, DL_ENOTFOUND, errno, "the folder %s, in which the trainer was started", read.folder);
    }
    read.ranks.max = DL_MIN(dl_json_u32(tree, "ranks", 0), (uint32_t)OP_RANKS_MAX);
    read.ranks.min = dl_json_u32(tree, "minRanks", read.ranks.max);
    read.ranks.step = dl_json_u32(tree, "ranksStep", 1);
    if (rc == DL_OK && read.ranks.max > 0 && !op_sizes_are_valid(read.ranks)) {
        rc = dl_err_set(err, DL_EINVAL, "ranksStep does not lead from minRanks to ranks");
    }
    cJSON_Delete(tree);
    if (rc != DL_OK) {
        op_trainer_release(&read);
        return dl_err_wrap(err, "resume %s: " OP_TRAINER_FILE, run);
    }
    *out = read;
    return DL_OK;
}
