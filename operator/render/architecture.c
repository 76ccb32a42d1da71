/* Compares the CPU architectures that a pod asks for with those of our images (see architecture.h). */
#include "operator/render/architecture.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/text/json.h"
#include "operator/render/objects_internal.h"

#if defined(__aarch64__)
#define OWN_ARCHITECTURE "arm64"
#elif defined(__x86_64__)
#define OWN_ARCHITECTURE "amd64"
#else
#define OWN_ARCHITECTURE ""
#endif
#define NAME_SIZE 64

static const char *const labels[] = {"kubernetes.io/arch", "beta.kubernetes.io/arch"};

/* Takes the first name off a comma-separated list. */
static bool next_name(const char **names, char name[NAME_SIZE])
{
    *names += strspn(*names, ", ");
    size_t length = strcspn(*names, ", ");
    snprintf(name, NAME_SIZE, "%.*s", (int)length, *names);
    *names += length;
    return length > 0;
}

static bool is_among(const cJSON *value, const char *names)
{
    for (char name[NAME_SIZE]; cJSON_IsString(value) && next_name(&names, name);) {
        if (strcmp(name, value->valuestring) == 0) {
            return true;
        }
    }
    return false;
}

static const cJSON *selected(const cJSON *spec)
{
    const cJSON *selector = dl_json_member(spec, "nodeSelector"), *value = dl_json_member(selector, labels[0]);
    return value != NULL ? value : dl_json_member(selector, labels[1]);
}

static const cJSON *affinity(const cJSON *spec, const char *kind)
{
    return dl_json_member(dl_json_member(dl_json_member(spec, "affinity"), "nodeAffinity"), kind);
}

static const cJSON *required_terms(const cJSON *spec)
{
    return dl_json_member(affinity(spec, "requiredDuringSchedulingIgnoredDuringExecution"), "nodeSelectorTerms");
}

static bool is_rule(const cJSON *rule, const char *operation)
{
    const char *key = dl_json_text(rule, "key", "");
    return (strcmp(key, labels[0]) == 0 || strcmp(key, labels[1]) == 0) &&
           strcmp(dl_json_text(rule, "operator", ""), operation) == 0;
}

/* Whether one of the rule's values is among `names`, or, if `is_inside` is false, one is not. */
static bool has_value(const cJSON *rule, const char *names, bool is_inside)
{
    const cJSON *value;
    cJSON_ArrayForEach(value, dl_json_member(rule, "values"))
    {
        if (is_among(value, names) == is_inside) {
            return true;
        }
    }
    return false;
}

static bool term_allows(const cJSON *term, const char *names)
{
    bool allows = false;
    for (char name[NAME_SIZE]; !allows && next_name(&names, name);) {
        const cJSON *rule;
        allows = true;
        cJSON_ArrayForEach(rule, dl_json_member(term, "matchExpressions"))
        {
            allows = allows && !is_rule(rule, has_value(rule, name, true) ? "NotIn" : "In");
        }
    }
    return allows;
}

bool op_architecture_is_allowed(const cJSON *spec, const char *names)
{
    const cJSON *term;
    bool allows = cJSON_GetArraySize(required_terms(spec)) == 0;
    cJSON_ArrayForEach(term, required_terms(spec))
    {
        allows = allows || term_allows(term, names);
    }
    return allows && (selected(spec) == NULL || is_among(selected(spec), names));
}

static bool term_asks_for_another(const cJSON *term, const char *names)
{
    const cJSON *rule;
    bool asks = !term_allows(term, names);
    cJSON_ArrayForEach(rule, dl_json_member(term, "matchExpressions"))
    {
        asks = asks || (is_rule(rule, "In") && has_value(rule, names, false));
    }
    return asks;
}

static bool are_known(const struct op_object_options *options)
{
    return options->architectures != NULL && options->architectures[0] != 0;
}

bool op_architecture_may_lack_images(const struct op_object_options *options, const cJSON *spec)
{
    const char *names = are_known(options) ? options->architectures : OWN_ARCHITECTURE;
    if (selected(spec) != NULL) {
        return !is_among(selected(spec), names);
    }
    const cJSON *item;
    bool may = false;
    cJSON_ArrayForEach(item, required_terms(spec))
    {
        may = may || term_asks_for_another(item, names);
    }
    cJSON_ArrayForEach(item, affinity(spec, "preferredDuringSchedulingIgnoredDuringExecution"))
    {
        may = may || term_asks_for_another(dl_json_member(item, "preference"), names);
    }
    return may;
}

const char *op_architecture_only(const struct op_object_options *options)
{
    return are_known(options) && strchr(options->architectures, ',') == NULL ? options->architectures : NULL;
}

void op_architecture_select(cJSON *spec, const char *name)
{
    if (name != NULL && selected(spec) == NULL) {
        op_tree_text(op_tree_object(spec, "nodeSelector"), labels[0], name);
    }
}

static bool runs_our_images(const struct op_object_options *options, const cJSON *spec)
{
    static const char *const lists[] = {"initContainers", "containers"};
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        const cJSON *container;
        cJSON_ArrayForEach(container, dl_json_member(spec, lists[i]))
        {
            const char *image = dl_json_text(container, "image", "");
            if (strcmp(image, options->syncer_image) == 0 || strcmp(image, options->worker_image) == 0) {
                return true;
            }
        }
    }
    return false;
}

enum dl_rc op_architecture_constrain(const struct op_object_options *options, cJSON *spec, const char *where,
                                     struct dl_err *err)
{
    if (!are_known(options) || !runs_our_images(options, spec)) {
        return DL_OK;
    }
    if (!op_architecture_is_allowed(spec, options->architectures)) {
        return dl_err_set(err, DL_EINVAL,
                          "%s selects another CPU architecture, but the diloco images were built only for %s: select "
                          "such nodes, or push the images with make push ARCHS=\"amd64 arm64\"",
                          where, options->architectures);
    }
    op_architecture_select(spec, op_architecture_only(options));
    return DL_OK;
}
