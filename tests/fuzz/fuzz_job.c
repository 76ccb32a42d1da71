/* Manifests of jobs, YAML or JSON: one that is accepted comes back equal from its own JSON, and its objects for a
 * cluster can be rendered or are refused with a reason. */
#include <cjson/cJSON.h>

#include "common/spec/spec.h"
#include "operator/render/objects.h"
#include "tests/fuzz/fuzz.h"

static void render(const struct dl_spec *spec)
{
    static const struct op_object_options options = {.syncer_image = "s", .worker_image = "w", .pull_policy = ""};
    const struct op_render from = {.spec = spec, .job_uid = "uid", .options = &options};
    struct dl_err err;
    for (uint32_t pool = 0; pool < spec->learners.pool_count; pool++) {
        char *text = NULL;
        const struct op_pod_id id = {
            .kind = OP_LEARNER, .id = 1, .incarnation = 2, .pods = spec->learners.pools[pool].pods_per_learner};
        if (op_render_pod(&from, &id, pool, &text, &err) == DL_OK) {
            cJSON *tree = cJSON_Parse(text);
            FUZZ_CHECK(tree != NULL);
            cJSON_Delete(tree);
        }
        free(text);
    }
    char *text = NULL;
    (void)!op_render_owned(&from, OP_OWNED_SET, NULL, 1, &text, &err);
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct dl_spec *spec = NULL, *again = NULL;
    struct dl_spec_warnings warnings;
    struct dl_err err;
    if (dl_spec_parse_stored((const char *)data, size, "stored", &spec, &err) == DL_OK) {
        dl_spec_free(dl_take(spec));
    }
    if (dl_spec_parse((const char *)data, size, "fuzz", &spec, &warnings, &err) != DL_OK) {
        FUZZ_CHECK(err.text[0] != 0);
        return 0;
    }
    DL_AUTO_FREE char *json = NULL, *twice = NULL;
    FUZZ_CHECK(dl_spec_to_json(spec, &json, &err) == DL_OK);
    FUZZ_CHECK(dl_spec_parse(json, strlen(json), "json", &again, NULL, &err) == DL_OK);
    FUZZ_CHECK(dl_spec_to_json(again, &twice, &err) == DL_OK);
    FUZZ_CHECK(strcmp(json, twice) == 0);
    FUZZ_CHECK(dl_spec_check_frozen(spec, again, &err) == DL_OK);
    render(spec);
    dl_spec_free(spec);
    dl_spec_free(again);
    return 0;
}
