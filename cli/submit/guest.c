/* Writes a joining job's document, or derives it from the user's (see guest.h). */
#include "cli/submit/guest.h"

#include <string.h>

#include "cli/submit/yaml_tree.h"
#include "common/mem.h"
#include "operator/render/objects_internal.h"

#define NAME_MAX_BYTES 40 /* Leaves room for the submission's number. */

static cJSON *default_job(const struct op_guest_job *job)
{
    char name[2 * DL_SPEC_NAME_MAX];
    snprintf(name, sizeof name, "%s-%s", job->home, job->site);
    cJSON *root = cJSON_CreateObject();
    op_tree_text(root, "apiVersion", DL_SPEC_API_VERSION);
    op_tree_text(root, "kind", DL_SPEC_KIND);
    op_tree_text(op_tree_object(root, "metadata"), "name", strlen(name) <= NAME_MAX_BYTES ? name : job->site);
    cJSON *learners = op_tree_object(op_tree_object(root, "spec"), "learners");
    op_tree_number(learners, "replicas", job->learners);
    op_tree_number(learners, "max", job->learners);
    return root;
}

enum dl_rc op_guest_job_document(const struct op_guest_job *job, char **out, struct dl_err *err)
{
    cJSON *root = job->written == NULL ? default_job(job) : NULL;
    if (job->written != NULL && op_yaml_tree_parse(job->written, &root, err) != DL_OK) {
        return err->rc;
    }
    if (cJSON_IsObject(root)) { /* The job's parser explains anything else. */
        cJSON *spec = op_tree_object(root, "spec"), *syncer = cJSON_GetObjectItemCaseSensitive(spec, "syncer");
        cJSON_DeleteItemFromObjectCaseSensitive(spec, "bucket");
        cJSON_DeleteItemFromObjectCaseSensitive(spec, "evaluator");
        cJSON_DeleteItemFromObjectCaseSensitive(syncer, "shards");
        cJSON_DeleteItemFromObjectCaseSensitive(syncer, "expose");
        op_tree_text(spec, "invitation", job->site); /* The submission replaces it with its own Secret's name. */
    }
    *out = cJSON_PrintUnformatted(root);
    cJSON_Delete(root);
    return *out != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the job");
}
