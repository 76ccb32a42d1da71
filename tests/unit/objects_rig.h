/* Renders the Kubernetes objects of a test job and looks up fields in them. */
#ifndef DL_TESTS_UNIT_OBJECTS_RIG_H
#define DL_TESTS_UNIT_OBJECTS_RIG_H

#include <cjson/cJSON.h>
#include <stdlib.h>
#include <string.h>

#include "operator/render/objects.h"
#include "tests/unit/unit.h"

static const char head[] = "apiVersion: diloco.dev/v1alpha1\nkind: DecoupledDiLoCoJob\nmetadata: {name: demo, "
                           "namespace: team}\nspec:\n  activeDeadlineSeconds: 600\n  training: {tokenBudget: "
                           "9007199254740993, data: {paths: [text.txt, /abs.txt]}}\n";

static struct op_object_options options = {
    .syncer_image = "syncer:1", .worker_image = "worker:1", .pull_policy = "Never"};

static struct op_device_catalog catalog;

static inline struct dl_spec *parse(const char *rest)
{
    char text[8192];
    struct dl_spec *spec = NULL;
    struct dl_err err = {.text = ""};
    int length = snprintf(text, sizeof text, "%s%s", head, rest);
    enum dl_rc rc = dl_spec_parse(text, (size_t)length, "test", &spec, NULL, &err);
    if (rc != DL_OK) {
        printf("\n%s\n", err.text);
    }
    CU_ASSERT_EQUAL_FATAL(rc, DL_OK);
    return spec;
}

/* The item at a path such as "spec.containers.0.args.1". */
static inline const cJSON *at(const cJSON *tree, const char *path)
{
    char part[128];
    while (tree != NULL && *path != 0) {
        size_t length = 0;
        if (*path == '[') { /* A key with dots: [app.kubernetes.io/name] */
            length = strcspn(++path, "]");
            snprintf(part, sizeof part, "%.*s", (int)length, path);
            path += length + 1;
        } else {
            length = strcspn(path, ".");
            snprintf(part, sizeof part, "%.*s", (int)length, path);
            path += length;
        }
        path += *path == '.' ? 1 : 0;
        tree = cJSON_IsArray(tree) ? cJSON_GetArrayItem(tree, (int)strtol(part, NULL, 10))
                                   : cJSON_GetObjectItemCaseSensitive(tree, part);
    }
    return tree;
}

static inline bool is_text(const cJSON *tree, const char *path, const char *value)
{
    const cJSON *item = at(tree, path);
    bool ok = cJSON_IsString(item) && strcmp(item->valuestring, value) == 0;
    if (!ok) {
        printf("\n%s is '%s', not '%s'\n", path, cJSON_IsString(item) ? item->valuestring : "(none)", value);
    }
    return ok;
}

static inline bool is_number(const cJSON *tree, const char *path, double value)
{
    const cJSON *item = at(tree, path);
    bool ok = cJSON_IsNumber(item) && item->valuedouble >= value && item->valuedouble <= value;
    if (!ok) {
        printf("\n%s is not %g\n", path, value);
    }
    return ok;
}

static inline bool has_text(const cJSON *array, const char *value)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, array)
    {
        if (cJSON_IsString(item) && strcmp(item->valuestring, value) == 0) {
            return true;
        }
    }
    return false;
}

static inline const cJSON *with(const cJSON *array, const char *key, const char *value)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, array)
    {
        const cJSON *own = cJSON_GetObjectItemCaseSensitive(item, key);
        if (cJSON_IsString(own) && strcmp(own->valuestring, value) == 0) {
            return item;
        }
    }
    return NULL;
}

static inline cJSON *part_of(const struct dl_spec *spec, enum op_owned part, uint32_t syncers)
{
    struct op_render render = {.spec = spec, .job_uid = "uid-1", .options = &options};
    char *text = NULL, *again = NULL;
    struct dl_err err = {.text = ""};
    CU_ASSERT_EQUAL_FATAL(op_render_owned(&render, part, "secret-token", syncers, &text, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(op_render_owned(&render, part, "secret-token", syncers, &again, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(text, again);
    cJSON *tree = cJSON_Parse(text);
    CU_ASSERT_PTR_NOT_NULL_FATAL(tree);
    free(text);
    free(again);
    return tree;
}

static inline cJSON *pod_of(const struct dl_spec *spec, enum op_kind kind, uint32_t pool)
{
    struct op_render render = {.spec = spec, .job_uid = "uid-1", .options = &options, .catalog = catalog};
    char *text = NULL;
    struct dl_err err = {.text = ""};
    struct op_pod_id pod = {.kind = kind, .id = 3, .incarnation = 7};
    enum dl_rc rc = op_render_pod(&render, &pod, pool, &text, &err);
    if (rc != DL_OK) {
        printf("\n%s\n", err.text);
    }
    CU_ASSERT_EQUAL_FATAL(rc, DL_OK);
    cJSON *tree = cJSON_Parse(text);
    CU_ASSERT_PTR_NOT_NULL_FATAL(tree);
    free(text);
    return tree;
}

#endif
