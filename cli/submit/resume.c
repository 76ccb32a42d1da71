/* Recalls a submission from its job, and merges changes into it (see resume.h). */
#include "cli/submit/resume.h"

#include <inttypes.h>
#include <string.h>

#include "cli/submit/yaml_tree.h"
#include "common/mem.h"
#include "operator/render/objects_internal.h"

/* --- the record --- */

static cJSON *keys_of(const cJSON *tree)
{
    if (!cJSON_IsObject(tree)) {
        return cJSON_CreateNumber(0);
    }
    cJSON *keys = cJSON_CreateObject();
    for (const cJSON *member = tree->child; member != NULL; member = member->next) {
        op_tree_set(keys, member->string, keys_of(member));
    }
    return keys;
}

static void record_text(cJSON *record, const char *key, const char *value)
{
    if (value != NULL) {
        op_tree_text(record, key, value);
    }
}

static void record_options(cJSON *record, const struct op_submission *given)
{
    record_text(record, "image", given->image);
    record_text(record, "data", given->data_claim);
    record_text(record, "envFrom", given->secret);
    if (given->gpus > 0) {
        op_tree_digits(record, "gpus", given->gpus);
    }
}

char *op_resume_first_record(const struct op_submission *submission)
{
    DL_AUTO_JSON cJSON *record = cJSON_CreateObject();
    DL_AUTO_JSON cJSON *written = cJSON_Parse(submission->document);
    record_options(record, submission);
    op_tree_set(record, "fields", keys_of(dl_json_member(written, "spec")));
    return cJSON_PrintUnformatted(record);
}

/* Returns the value that an option would have set in a job's first pool, or NULL. */
static const char *option_in(const cJSON *job, const char *option)
{
    const cJSON *pool = cJSON_GetArrayItem(op_manifests_pools(job), 0), *learner = op_manifests_learner(pool);
    if (strcmp(option, "gpus") == 0) {
        const cJSON *limit =
            dl_json_member(dl_json_member(dl_json_member(learner, "resources"), "limits"), OP_SUBMIT_GPU);
        return limit != NULL ? limit->valuestring : NULL;
    }
    if (strcmp(option, "data") == 0) {
        const cJSON *volume = op_tree_named(dl_json_member(op_manifests_pod(pool), "volumes"), OP_DATA_VOLUME);
        return dl_json_text(dl_json_member(volume, "persistentVolumeClaim"), "claimName", NULL);
    }
    if (strcmp(option, "envFrom") == 0) {
        const cJSON *sources = dl_json_member(learner, option);
        return dl_json_text(dl_json_member(cJSON_GetArrayItem(sources, cJSON_GetArraySize(sources) - 1), "secretRef"),
                            "name", NULL);
    }
    return dl_json_text(learner, option, NULL);
}

/* A job from 0.3.0 or --dry-run has no record. What it has and its manifest lacks must have been an option. */
static void infer_options(struct op_resume *resume, const cJSON *written)
{
    static const char *const options[] = {"image", "gpus", "data", "envFrom"};
    for (size_t i = 0; i < DL_COUNT_OF(options); i++) {
        const char *stored = option_in(resume->stored, options[i]), *own = option_in(written, options[i]);
        if (stored != NULL && (own == NULL || (strcmp(options[i], "envFrom") == 0 && strcmp(own, stored) != 0))) {
            op_tree_text_if_missing(resume->record, options[i], stored);
        }
    }
}

/* --- reading --- */

/* Undoes the escaping of $ for the kubelet. */
static void unescape(char *word)
{
    for (const char *from = word; (*word++ = *from) != 0; from++) {
        from += from[0] == '$' && from[1] == '$';
    }
}

static bool read_command(const cJSON *pool, struct op_resume *resume)
{
    resume->words = cJSON_Duplicate(dl_json_member(op_manifests_learner(pool), "command"), true);
    DL_AUTO_FREE char **command = calloc((size_t)cJSON_GetArraySize(resume->words) + 1, sizeof *command);
    const char *previous = "";
    size_t count = 0;
    const cJSON *word;
    cJSON_ArrayForEach(word, resume->words)
    {
        if (command == NULL || word->valuestring == NULL) {
            return false;
        }
        unescape(word->valuestring);
        if (count > 0 || strcmp(previous, "--") == 0) {
            command[count++] = word->valuestring;
        } else if (strcmp(previous, "--requirements") == 0) {
            resume->requirements = word->valuestring;
        }
        previous = word->valuestring;
    }
    resume->command = count > 0 ? dl_take(command) : NULL;
    return true;
}

static void drop_server_fields(cJSON *job)
{
    cJSON *all = cJSON_DetachItemFromObjectCaseSensitive(job, "metadata");
    static const char *const kept[] = {"name", "labels", "annotations"};
    cJSON_DeleteItemFromObjectCaseSensitive(cJSON_GetObjectItemCaseSensitive(all, "annotations"),
                                            "kubectl.kubernetes.io/last-applied-configuration");
    for (size_t i = 0; i < DL_COUNT_OF(kept); i++) {
        op_tree_set(op_tree_object(job, "metadata"), kept[i], cJSON_DetachItemFromObjectCaseSensitive(all, kept[i]));
    }
    cJSON_Delete(all);
    cJSON_DeleteItemFromObjectCaseSensitive(job, "status");
}

enum dl_rc op_resume_read(const char *text, struct op_resume *out, struct dl_err *err)
{
    *out = (struct op_resume){.parts = cJSON_CreateArray()};
    if (op_yaml_tree_parse(text, &out->stored, err) != DL_OK) {
        return err->rc;
    }
    drop_server_fields(out->stored);
    const cJSON *annotations = dl_json_member(dl_json_member(out->stored, "metadata"), "annotations"), *pool, *source;
    out->record = cJSON_Parse(dl_json_text(annotations, OP_ANNOTATION_SUBMISSION, "{}"));
    if (!cJSON_IsObject(out->record)) {
        return dl_err_set(err, DL_EINVAL, "the job's annotation " OP_ANNOTATION_SUBMISSION " is damaged: remove it");
    }
    cJSON_ArrayForEach(pool, op_manifests_pools(out->stored))
    {
        const cJSON *volume = op_tree_named(dl_json_member(op_manifests_pod(pool), "volumes"), OP_CODE_VOLUME);
        cJSON_ArrayForEach(source, dl_json_member(dl_json_member(volume, "projected"), "sources"))
        {
            cJSON_AddItemToArray(out->parts,
                                 cJSON_CreateString(dl_json_text(dl_json_member(source, "configMap"), "name", "")));
        }
        if (volume != NULL) {
            return read_command(pool, out) ? DL_OK : dl_err_set(err, DL_EINVAL, "the job's command cannot be read");
        }
    }
    return DL_OK;
}

void op_resume_release(struct op_resume *resume)
{
    cJSON_Delete(resume->stored);
    cJSON_Delete(resume->record);
    cJSON_Delete(resume->parts);
    cJSON_Delete(resume->words);
    free(resume->command);
}

/* --- editing --- */

/* A three-way merge, as in `kubectl apply`: what neither manifest names stays, such as stored defaults. */
static void merge(cJSON *stored, const cJSON *keys_before, const cJSON *written)
{
    const cJSON *member;
    cJSON_ArrayForEach(member, keys_before)
    {
        cJSON *old = cJSON_GetObjectItemCaseSensitive(stored, member->string);
        if (old == NULL || dl_json_member(written, member->string) != NULL) {
            continue;
        }
        merge(old, member, NULL);
        if (!cJSON_IsObject(old) || old->child == NULL) {
            cJSON_Delete(cJSON_DetachItemViaPointer(stored, old));
        }
    }
    cJSON_ArrayForEach(member, written)
    {
        if (cJSON_IsObject(member)) {
            merge(op_tree_object(stored, member->string), dl_json_member(keys_before, member->string), member);
        } else if (cJSON_IsNull(member)) {
            cJSON_DeleteItemFromObjectCaseSensitive(stored, member->string);
        } else {
            op_tree_set(stored, member->string, cJSON_Duplicate(member, true));
        }
    }
}

/* The manifest names the shared URL, and the job the submission's folder within it. */
static enum dl_rc keep_bucket_folder(const cJSON *before, cJSON *spec, struct dl_err *err)
{
    const char *own = dl_json_text(dl_json_member(before, "bucket"), "url", "");
    const char *shared = dl_json_text(dl_json_member(spec, "bucket"), "url", "");
    size_t length = strlen(shared);
    while (length > 0 && shared[length - 1] == '/') {
        length--;
    }
    if (own[0] == 0) {
        return DL_OK;
    }
    if (length == 0 || strncmp(own, shared, length) != 0 || (own[length] != '/' && own[length] != 0)) {
        return dl_err_set(err, DL_EINVAL,
                          "spec.bucket.url: this run's checkpoints are in %.200s. Put the URL back, or change it with "
                          "`kubectl edit ddj`",
                          own);
    }
    op_tree_text(op_tree_object(spec, "bucket"), "url", own);
    return DL_OK;
}

static enum dl_rc apply_manifest(struct op_resume *resume, cJSON *edited, const char *manifest, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *written = NULL;
    if (op_yaml_tree_parse(manifest, &written, err) != DL_OK) {
        return err->rc;
    }
    cJSON *spec = op_tree_object(edited, "spec");
    if (dl_json_member(resume->record, "fields") == NULL && resume->command != NULL) {
        infer_options(resume, written);
    }
    merge(spec, dl_json_member(resume->record, "fields"), dl_json_member(written, "spec"));
    op_tree_set(resume->record, "fields", keys_of(dl_json_member(written, "spec")));
    resume->has_new_pools = op_manifests_pools(written) != NULL || op_manifests_pools(edited) == NULL;
    return keep_bucket_folder(dl_json_member(resume->stored, "spec"), spec, err);
}

static void remove_secret(cJSON *job, const char *secret)
{
    const cJSON *pool;
    cJSON_ArrayForEach(pool, op_manifests_pools(job))
    {
        cJSON *learner = op_manifests_learner(pool);
        cJSON_Delete(cJSON_DetachItemViaPointer(cJSON_GetObjectItemCaseSensitive(learner, "envFrom"),
                                                op_manifests_secret_source(learner, secret)));
    }
}

enum dl_rc op_resume_edit(struct op_resume *resume, const char *manifest, uint64_t budget, struct op_submission *given,
                          char **document, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *edited = cJSON_Duplicate(resume->stored, true);
    const char *secret = dl_json_text(resume->record, "envFrom", NULL);
    if (secret != NULL && given->secret != NULL && strcmp(secret, given->secret) != 0) {
        remove_secret(edited, secret);
    }
    if (manifest != NULL && apply_manifest(resume, edited, manifest, err) != DL_OK) {
        return err->rc;
    }
    if (budget > 0) {
        char digits[24];
        snprintf(digits, sizeof digits, "%" PRIu64, budget);
        op_tree_set(op_tree_object(op_tree_object(edited, "spec"), "training"), "tokenBudget", cJSON_CreateRaw(digits));
    }
    record_options(resume->record, given);
    if (resume->has_new_pools) {
        given->image = dl_json_text(resume->record, "image", NULL);
        given->data_claim = dl_json_text(resume->record, "data", NULL);
        given->secret = dl_json_text(resume->record, "envFrom", NULL);
        given->gpus = (uint32_t)strtoul(dl_json_text(resume->record, "gpus", "0"), NULL, 10);
    }
    if (given->command == NULL && (resume->has_new_pools || given->requirements != NULL)) {
        given->command = resume->command;
    }
    if (given->command == NULL && given->requirements != NULL) {
        return dl_err_set(err, DL_EINVAL,
                          "--requirements: the job runs no submitted code yet, so name a command after --");
    }
    given->requirements = given->requirements != NULL ? given->requirements : resume->requirements;
    *document = cJSON_PrintUnformatted(edited);
    return *document != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the job");
}

void op_resume_enable_rollout(cJSON *job)
{
    cJSON *learners = op_tree_object(op_tree_object(job, "spec"), "learners");
    if (strcmp(dl_json_text(learners, "updateStrategy", ""), "OnDelete") != 0) {
        op_tree_text(learners, "updateStrategy", "RollingUpdate");
    }
}

/* --- comparing --- */

struct budget {
    uint64_t tokens, rounds; /* 0: unlimited. */
};

static enum dl_rc fill_defaults(const cJSON *job, cJSON **out, struct budget *budget, struct dl_err *err)
{
    struct dl_spec *spec = NULL;
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(job), *full = NULL;
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the job");
    }
    enum dl_rc rc = dl_spec_parse_stored(text, strlen(text), "the job", &spec, err);
    if (rc == DL_OK) {
        *budget = (struct budget){.tokens = spec->training.token_budget, .rounds = spec->training.round_budget};
        rc = dl_spec_to_json(spec, &full, err);
    }
    dl_spec_free(spec);
    return rc == DL_OK ? op_yaml_tree_parse(full, out, err) : rc;
}

static bool is_raised(uint64_t before, uint64_t after)
{
    return before != 0 && (after == 0 || after > before);
}

enum dl_rc op_resume_compare(const cJSON *before, const cJSON *after, struct op_resume_change *out, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *old = NULL, *new = NULL;
    struct budget from = {0}, to = {0};
    (void)fill_defaults(before, &old, &from, err); /* The change may be the repair of an invalid spec. */
    enum dl_rc rc = fill_defaults(after, &new, &to, err);
    *out = (struct op_resume_change){
        .is_any = !cJSON_Compare(dl_json_member(old, "spec"), dl_json_member(new, "spec"), true),
        .raises_budget = is_raised(from.tokens, to.tokens) || is_raised(from.rounds, to.rounds),
        .tokens_before = from.tokens,
        .tokens_after = to.tokens};
    return rc;
}

cJSON *op_resume_patch(const cJSON *before, const cJSON *after)
{
    if (!cJSON_IsObject(before) || !cJSON_IsObject(after)) {
        return cJSON_Duplicate(after, true);
    }
    cJSON *patch = cJSON_CreateObject();
    for (const cJSON *old = before->child; old != NULL; old = old->next) {
        if (dl_json_member(after, old->string) == NULL) {
            op_tree_set(patch, old->string, cJSON_CreateNull());
        }
    }
    for (const cJSON *new = after->child; new != NULL; new = new->next) {
        if (!cJSON_Compare(dl_json_member(before, new->string), new, true)) {
            op_tree_set(patch, new->string, op_resume_patch(dl_json_member(before, new->string), new));
        }
    }
    return patch;
}
