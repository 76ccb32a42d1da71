/* Packs, stores, reads back and deletes the code of a job (see code.h). */
#include "cli/submit/code.h"

#include <fnmatch.h>
#include <openssl/evp.h>
#include <string.h>
#include <sys/stat.h>

#include "cli/submit/cluster.h"
#include "common/mem.h"
#include "common/text/json.h"

#define PACKED_BYTES_MAX ((size_t)OP_CODE_MIB_MAX << 20)

static bool looks_like_script(const char *word)
{
    return word[0] != '-' && strchr(word, ' ') == NULL &&
           (fnmatch("*.py", word, 0) == 0 || fnmatch("*.sh", word, 0) == 0);
}

static enum dl_rc require_shipped(const struct op_listing *listing, const char *path, struct dl_err *err)
{
    if (op_listing_has(listing, path)) {
        return DL_OK;
    }
    return dl_err_set(err, DL_EINVAL,
                      access(path, F_OK) != 0 ? "%s does not exist in the working folder"
                                              : "%s would not be shipped: see any notice above, and name a file that "
                                                "Git does not ignore, by its relative path within the working folder",
                      path);
}

/* The first script in the command must be shipped. Any other argument might only look like a path. An absolute one
 * may be in the image, unless it lies in the working folder. */
static enum dl_rc check_command(const struct op_listing *listing, char *const *command, struct dl_err *err)
{
    DL_AUTO_FREE char *here = getcwd(NULL, 0);
    bool may_be_script = true;
    for (char *const *at = command; *at != NULL; at++) {
        const char *word = *at;
        struct stat info;
        bool is_script = may_be_script && looks_like_script(word);
        bool is_local =
            word[0] != '/' || (here != NULL && strncmp(word, here, strlen(here)) == 0 && word[strlen(here)] == '/');
        may_be_script = may_be_script && !is_script && strcmp(word, "-m") != 0;
        if (is_script && is_local && require_shipped(listing, word, err) != DL_OK) {
            return err->rc;
        }
        if (is_local && stat(word, &info) == 0 && S_ISREG(info.st_mode) && !op_listing_has(listing, word)) {
            fprintf(stderr, "warning: the command names %s, which the learners will not have\n", word);
        }
    }
    return DL_OK;
}

enum dl_rc op_submit_code_pack(struct op_submission *submission, char *const *command, struct dl_err *err)
{
    struct op_listing listing;
    char *const requirements[] = {(char *)submission->requirements, NULL};
    char *const *const commands[] = {command, requirements, submission->evaluator, NULL};
    enum dl_rc rc = op_listing_make(commands, stderr, &listing, err);
    rc = rc == DL_OK ? check_command(&listing, command, err) : rc;
    rc = rc == DL_OK && submission->evaluator != NULL ? check_command(&listing, submission->evaluator, err) : rc;
    rc =
        rc == DL_OK && submission->requirements != NULL ? require_shipped(&listing, submission->requirements, err) : rc;
    rc = rc == DL_OK ? op_archive_make(&listing, &submission->code, err) : rc;
    if (rc == DL_OK && submission->code.size > PACKED_BYTES_MAX) {
        rc = op_listing_refuse(&listing, submission->code.size, stderr, err);
    }
    if (rc == DL_OK) {
        fprintf(stderr, "packed %zu file%s into %zu KiB\n", listing.count, listing.count == 1 ? "" : "s",
                submission->code.size / 1024 + 1);
    }
    op_listing_release(&listing);
    return rc;
}

static bool is_module_here(const char *module)
{
    static const char *const forms[][2] = {
        {"", ".py"}, {"", "/__main__.py"}, {"src/", ".py"}, {"src/", "/__main__.py"}};
    char stem[NAME_MAX + 1], path[PATH_MAX];
    snprintf(stem, sizeof stem, "%s", module);
    for (char *dot; (dot = strchr(stem, '.')) != NULL;) {
        *dot = '/';
    }
    for (size_t i = 0; i < DL_COUNT_OF(forms); i++) {
        snprintf(path, sizeof path, "%s%s%s", forms[i][0], stem, forms[i][1]);
        if (access(path, F_OK) == 0) {
            return true;
        }
    }
    return false;
}

bool op_submit_code_is_here(char *const *command)
{
    for (char *const *at = command; *at != NULL; at++) {
        if (strcmp(*at, "-m") == 0 && at[1] != NULL && is_module_here(at[1])) {
            return true;
        }
        if (**at != '/' && (looks_like_script(*at) || (at == command && strchr(*at, '/') != NULL))) {
            return access(*at, F_OK) == 0;
        }
    }
    return false;
}

/* DL_EEXISTS: it belongs to something else, and may be deleted with that. */
static enum dl_rc read_owner(struct op_cluster *cluster, const char *name, const char *job_uid, bool *is_owned,
                             struct dl_err *err)
{
    DL_AUTO_JSON cJSON *part = NULL;
    enum dl_rc rc = op_cluster_get(cluster, &op_res_config_maps, name, &part, err);
    const cJSON *owner = cJSON_GetArrayItem(dl_json_member(dl_json_member(part, "metadata"), "ownerReferences"), 0);
    *is_owned = owner != NULL && strcmp(dl_json_text(owner, "uid", ""), job_uid) == 0;
    return owner != NULL && !*is_owned ? dl_err_set(err, DL_EEXISTS, "ConfigMap %s belongs to another job", name) : rc;
}

enum dl_rc op_submit_code_store(struct op_cluster *cluster, const struct op_submission *submission, const char *job_uid,
                                struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; rc == DL_OK && i < op_manifests_part_count(submission); i++) {
        bool is_owned = false;
        DL_AUTO_JSON cJSON *part = op_manifests_part(submission, i, job_uid);
        rc = op_submit_create(cluster, &op_res_config_maps, part, NULL, err);
        if (rc == DL_EEXISTS) { /* The name is a digest of the content. */
            rc = read_owner(cluster, dl_json_text(dl_json_member(part, "metadata"), "name", ""), job_uid, &is_owned,
                            err);
        }
    }
    return rc;
}

static enum dl_rc load_part(struct op_cluster *cluster, const char *name, struct op_archive *code, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *part = NULL;
    enum dl_rc rc = op_cluster_get(cluster, &op_res_config_maps, name, &part, err);
    if (rc != DL_OK && rc != DL_ENOTFOUND) {
        return rc;
    }
    const char *coded = cJSON_GetStringValue(cJSON_GetArrayItem(dl_json_member(part, "binaryData"), 0));
    size_t size = coded != NULL ? strlen(coded) : 0, padding = coded != NULL ? size - strcspn(coded, "=") : 0;
    bool fits = size > 0 && code->size + size / 4 * 3 <= 2 * PACKED_BYTES_MAX;
    int decoded = fits ? EVP_DecodeBlock(code->data + code->size, (const unsigned char *)coded, (int)size) : -1;
    if (decoded <= (int)padding) {
        return dl_err_set(err, DL_EINVAL,
                          "ConfigMap %s with the job's code is missing or damaged: resume from the script's folder",
                          name);
    }
    code->size += (size_t)decoded - padding;
    return DL_OK;
}

enum dl_rc op_submit_code_load(struct op_cluster *cluster, const cJSON *names, struct op_archive *out,
                               struct dl_err *err)
{
    /* 0.3.0 limited the unpacked size, so its archives can be a little larger. */
    *out = (struct op_archive){.data = malloc(2 * PACKED_BYTES_MAX)};
    enum dl_rc rc = out->data != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the job's code");
    const cJSON *name;
    cJSON_ArrayForEach(name, names)
    {
        rc = rc == DL_OK ? load_part(cluster, name->valuestring, out, err) : rc;
    }
    return rc;
}

void op_submit_code_prune(struct op_cluster *cluster, cJSON *names, const char *job_uid, const char *wanted)
{
    DL_AUTO_FREE char *pods = NULL;
    struct dl_err err; /* What stays is deleted with the job. */
    if (cJSON_GetArraySize(names) == 0 || op_cluster_list(cluster, &op_res_pods, &pods, &err) != DL_OK) {
        return;
    }
    for (int i = cJSON_GetArraySize(names); i-- > 0;) {
        const char *name = cJSON_GetStringValue(cJSON_GetArrayItem(names, i));
        bool is_owned = false, is_earlier = name != NULL && strstr(wanted, name) == NULL;
        if (is_earlier && strstr(pods, name) != NULL) {
            continue;
        }
        enum dl_rc rc = is_earlier ? read_owner(cluster, name, job_uid, &is_owned, &err) : DL_OK;
        rc = is_owned ? op_cluster_delete(cluster, &op_res_config_maps, name, &err) : rc;
        if (rc != DL_ENET && rc != DL_ETIMEOUT) {
            cJSON_DeleteItemFromArray(names, i);
        }
    }
}
