/* Draws specs and edits of them from the table of fields, so that a new field is covered without a new test. */
#ifndef DL_TESTS_UNIT_DRAWN_EDITS_H
#define DL_TESTS_UNIT_DRAWN_EDITS_H

#include "common/spec/table.h"
#include "tests/unit/virtual_cluster.h"

#define DRAWS_MAX 200
#define ONE_OF(...) ((const char *const[]){__VA_ARGS__}[draw((int)DL_COUNT_OF(((const char *const[]){__VA_ARGS__})))])
#define POOL_NAME ONE_OF("a", "b", "c", "d")

enum pool_edit { INSERT, REMOVE, RENAME, REORDER, POOL_EDITS };

struct target {                   /* What an edit changes. */
    const struct dl_field *field; /* NULL: the list of pools. */
    bool is_of_pool;
    enum pool_edit pool_edit;
};

static struct target targets[256];
static int target_count;

static inline void list_targets(void)
{
    target_count = 0;
    for (size_t i = 0; i < dl_spec_field_count; i++) {
        if ((dl_spec_fields[i].flags & DL_FIELD_FROZEN) == 0) {
            targets[target_count++] = (struct target){.field = &dl_spec_fields[i]};
        }
    }
    for (size_t i = 0; i < dl_pool_field_count; i++) {
        targets[target_count++] = (struct target){.field = &dl_pool_fields[i], .is_of_pool = true};
    }
    for (enum pool_edit edit = INSERT; edit < POOL_EDITS; edit++) {
        targets[target_count++] = (struct target){.pool_edit = edit};
    }
}

/* Half of the edits concern the pools, where most can go wrong. */
static inline struct target draw_target(void)
{
    return targets[target_count - 1 - draw(draw(2) == 0 ? target_count : (int)dl_pool_field_count + POOL_EDITS)];
}

static inline cJSON *draw_template(bool is_custom)
{
    return json_of("{'spec':{'containers':[{'name':'learner','image':'i%d'%s}]}}", draw(3),
                   is_custom ? ",'command':['train']" : "");
}

static inline cJSON *draw_value(const struct dl_field *field)
{
    int names = 0;
    switch (field->type) {
    case DL_FIELD_BOOL: return cJSON_CreateBool(draw(2));
    case DL_FIELD_I64: return cJSON_CreateNumber(FOR_GOOD + draw(4)); /* A deadline must not end the job. */
    case DL_FIELD_U16:
    case DL_FIELD_U32:
    case DL_FIELD_U64: return cJSON_CreateNumber(field->min + draw(5));
    case DL_FIELD_F64: return cJSON_CreateNumber(field->min + (field->max - field->min) * (1 + draw(7)) / 32);
    case DL_FIELD_COUNT: return json_of("%s", ONE_OF("1", "2", "'50%'", "'100%'"));
    case DL_FIELD_PATHS: return json_of("['%s']", POOL_NAME);
    case DL_FIELD_STRING:
        return cJSON_CreateString(ONE_OF("a", "b", "c", "d", "s3://one/p", "s3://two/p", "30Gi", "40Gi"));
    case DL_FIELD_ENUM:
        while (field->names[names] != NULL) {
            names++;
        }
        return cJSON_CreateString(field->names[draw(names)]);
    case DL_FIELD_RAW: break;
    }
    if (strcmp(field->path, "evaluator.resources") == 0) {
        return json_of("{'limits':{'cpu':%d}}", 1 + draw(4));
    }
    return strcmp(field->path, "template") == 0      ? draw_template(draw(4) > 0)
           : strstr(field->path, "template") != NULL ? json_of("{'metadata':{'labels':{'%s':'x'}}}", POOL_NAME)
                                                     : json_of("{'%s':'x'}", POOL_NAME);
}

static inline cJSON *draw_pool(bool is_custom)
{
    cJSON *pool = json_of("{'name':'%s','replicas':%d,'fallback':{'pool':'%s'}%s}", POOL_NAME, draw(4), POOL_NAME,
                          ONE_OF("", "", "", ",'podsPerLearner':2", ",'scavenge':{'max':3,'cooldownSeconds':5}"));
    op_tree_set(pool, "template", draw_template(is_custom));
    return pool;
}

/* The caller frees the result. NULL: the spec is invalid. */
static inline struct dl_spec *parse_spec(const cJSON *spec)
{
    struct dl_err err;
    struct dl_spec *parsed = NULL;
    cJSON *manifest =
        json_of("{'apiVersion':'%s','kind':'%s','metadata':{'name':'demo'}}", DL_SPEC_API_VERSION, DL_SPEC_KIND);
    op_tree_set(manifest, "spec", cJSON_Duplicate(spec, true));
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(manifest);
    cJSON_Delete(manifest);
    if (dl_spec_parse_stored(text, strlen(text), "the job", &parsed, &err) == DL_OK &&
        op_render_check(parsed, &err) != DL_OK) {
        dl_spec_free(dl_take(parsed));
    }
    return parsed;
}

/* Pools that compete for the last places have no one right size, and a job without learners never trains. */
static inline bool is_usable(const cJSON *spec)
{
    struct dl_spec *parsed = parse_spec(spec);
    uint32_t most = parsed != NULL ? parsed->learners.replicas : 0, scavenging = 0;
    for (uint32_t i = 0; parsed != NULL && i < parsed->learners.pool_count; i++) {
        most += parsed->learners.pools[i].scavenge.max;
        scavenging += parsed->learners.pools[i].scavenge.enabled;
    }
    bool is = parsed != NULL && parsed->learners.replicas > 0 && (scavenging < 2 || most <= parsed->learners.max);
    dl_spec_free(parsed);
    return is;
}

static inline cJSON *draw_spec(void)
{
    for (;;) {
        cJSON *spec = json_of("{'training':{'tokenBudget':1000,'data':{'paths':['x']}},'sync':{'fragments':2},'syncer':"
                              "{'expose':{'type':'%s','host':'h','gateway':'g'}},'learners':{'pools':[]%s}}",
                              ONE_OF("None", "None", "ClusterIP", "Ingress"), ONE_OF("", "", ",'replicas':3"));
        bool is_custom = draw(4) > 0;
        for (int pools = 1 + draw(3); pools > 0; pools--) {
            cJSON_AddItemToArray(at(spec, "learners", "pools"), draw_pool(is_custom));
        }
        if (is_custom && draw(2) == 0) {
            op_tree_set(spec, "evaluator", json_of("{'command':['evaluate']}"));
        }
        if (is_usable(spec)) {
            return spec;
        }
        cJSON_Delete(spec);
    }
}

/* `value` NULL removes the field. */
static inline void set_path(cJSON *object, const char *path, cJSON *value)
{
    for (const char *dot; (dot = strchr(path, '.')) != NULL; path = dot + 1) {
        DL_AUTO_FREE char *key = strndup(path, (size_t)(dot - path));
        object = value != NULL ? op_tree_object(object, key) : cJSON_GetObjectItemCaseSensitive(object, key);
    }
    cJSON_DeleteItemFromObjectCaseSensitive(object, path);
    op_tree_set(object, path, value);
}

static inline void try_edit(cJSON *spec, struct target target, bool removes)
{
    cJSON *pools = at(spec, "learners", "pools");
    int index = draw(DL_MAX(cJSON_GetArraySize(pools), 1));
    if (target.field != NULL) {
        set_path(target.is_of_pool ? cJSON_GetArrayItem(pools, index) : spec, target.field->path,
                 removes ? NULL : draw_value(target.field));
    } else if (target.pool_edit == INSERT) {
        cJSON_AddItemToArray(pools, draw_pool(true));
        for (int turns = draw(4); turns > 0; turns--) {
            cJSON_AddItemToArray(pools, cJSON_DetachItemFromArray(pools, 0));
        }
    } else if (target.pool_edit == REMOVE) {
        cJSON_DeleteItemFromArray(pools, index);
    } else if (target.pool_edit == RENAME) {
        op_tree_text(cJSON_GetArrayItem(pools, index), "name", POOL_NAME);
    } else {
        cJSON_AddItemToArray(pools, cJSON_DetachItemFromArray(pools, index));
    }
}

/* Returns a valid spec that differs in this target, or NULL if there seems to be none. */
static inline cJSON *draw_edit(const cJSON *spec, struct target target, bool removes)
{
    for (int i = 0; spec != NULL && i < DRAWS_MAX; i++) {
        cJSON *edited = cJSON_Duplicate(spec, true);
        try_edit(edited, target, removes);
        if (!cJSON_Compare(spec, edited, true) && is_usable(edited)) {
            return edited;
        }
        cJSON_Delete(edited);
    }
    return NULL;
}

#endif
