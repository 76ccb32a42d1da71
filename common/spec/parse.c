/* Manifest text to struct dl_spec, field by field after the table. */
#include <ctype.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/internal.h"
#include "common/spec/rule.h"

struct reader {
    const char *origin;
    struct dl_spec *spec;
    bool seen[256]; /* Fields of dl_spec_fields that stand in the manifest, or that an existing job keeps. */
    struct dl_err *err;
    const struct dl_spec_reading *how;
};

/* A table and where its values go: the spec's fields, or one pool's. */
struct scope {
    const struct dl_field *fields;
    size_t count;
    void *base;
    bool *seen;
    char prefix[64]; /* "spec" or "spec.learners.pools[2]" */
};

static enum dl_rc fail(struct reader *r, const struct dl_node *node, const char *path, const char *text)
{
    return dl_err_set(r->err, DL_EINVAL, "%s:%u: %s: %s", r->origin, node->line, path, text);
}

/* --- names --- */

/* Levenshtein distance of two short names, cut off at 64 characters. */
static unsigned distance(const char *a, const char *b)
{
    unsigned row[65];
    size_t m = DL_MIN(strlen(a), (size_t)64), n = DL_MIN(strlen(b), (size_t)64);
    for (size_t j = 0; j <= n; j++) {
        row[j] = (unsigned)j;
    }
    for (size_t i = 1; i <= m; i++) {
        unsigned diagonal = row[0];
        row[0] = (unsigned)i;
        for (size_t j = 1; j <= n; j++) {
            unsigned above = row[j];
            unsigned swap = diagonal + (a[i - 1] != b[j - 1]);
            row[j] = DL_MIN(DL_MIN(above, row[j - 1]) + 1, swap);
            diagonal = above;
        }
    }
    return row[n];
}

/* The next part of a table path below `inner` ("sync.grace" and "sync.grace.margin": "margin"); NULL when not below. */
static const char *part_below(const char *path, const char *inner, char *out, size_t size)
{
    size_t length = strlen(inner);
    if (length > 0) {
        if (strncmp(path, inner, length) != 0 || path[length] != '.') {
            return NULL;
        }
        path += length + 1;
    }
    snprintf(out, size, "%.*s", (int)strcspn(path, "."), path);
    return out;
}

/* The path of a field, or of what holds fields, whose last part is `key`, anywhere in the scope: the one that lies
 * least deep. False: there is none. */
static bool find_elsewhere(const struct scope *scope, const char *key, char *out, size_t size)
{
    unsigned best_depth = UINT_MAX;
    for (size_t i = 0; i < scope->count; i++) {
        const char *path = scope->fields[i].path;
        unsigned depth = 0;
        for (const char *part = path; part != NULL && depth < best_depth; depth++) {
            size_t length = strcspn(part, ".");
            if (strlen(key) == length && strncmp(part, key, length) == 0) {
                snprintf(out, size, "%s.%.*s", scope->prefix, (int)(part - path) + (int)length, path);
                best_depth = depth;
            }
            part = part[length] == '.' ? part + length + 1 : NULL;
        }
    }
    return best_depth != UINT_MAX;
}

static enum dl_rc unknown_field(struct reader *r, const struct scope *scope, const char *inner,
                                const struct dl_node *node, const char *path)
{
    char best[64] = "", part[64];
    unsigned best_distance = 1000;
    for (size_t i = 0; i < scope->count; i++) {
        if (part_below(scope->fields[i].path, inner, part, sizeof part) != NULL) {
            unsigned d = distance(part, node->key);
            if (d < best_distance) {
                best_distance = d;
                memcpy(best, part, sizeof best);
            }
        }
    }
    char text[160], elsewhere[100];
    if (best_distance > 2 && find_elsewhere(scope, node->key, elsewhere, sizeof elsewhere)) {
        snprintf(text, sizeof text, "unknown field here; did you mean %s?", elsewhere);
    } else if (best[0] != 0 && best_distance <= 1 + strlen(node->key) / 2) {
        snprintf(text, sizeof text, "unknown field; did you mean '%s'?", best);
    } else {
        snprintf(text, sizeof text, "unknown field; see the job reference for what is allowed here");
    }
    return fail(r, node, path, text);
}

/* --- values --- */

static enum dl_rc read_paths(struct reader *r, const struct dl_field *field, const struct dl_node *node,
                             const char *path)
{
    struct dl_path_list *place = (struct dl_path_list *)(void *)((char *)r->spec + field->offset);
    bool is_command = (field->flags & DL_FIELD_COMMAND) != 0;
    if (node->kind != DL_NODE_LIST) {
        return fail(r, node, path,
                    is_command ? "a list is expected, as in [python3, evaluate.py]"
                               : "a list of file names is expected");
    }
    DL_AUTO_FREE char **names = calloc(DL_SPEC_PATHS_MAX, sizeof *names); /* Borrowed from the nodes. */
    struct dl_path_list list = {.items = names};
    for (const struct dl_node *item = node->first; names != NULL && item != NULL; item = item->next) {
        if (item->kind != DL_NODE_SCALAR || item->text[0] == 0 || !dl_scalar_is_text(item->text, item->quoted)) {
            return fail(r, item, path,
                        is_command ? "every entry must be a non-empty string (put numbers in quotes)"
                                   : "every entry must be a file name (a text: put numbers in quotes)");
        }
        if (list.count == DL_SPEC_PATHS_MAX || strlen(item->text) >= DL_PATH_BYTES_MAX) {
            return fail(
                r, item, path,
                is_command
                    ? "the command is too long; put it into a script"
                    : "at most 4096 names with at most 1023 characters each; name a folder or a pattern instead");
        }
        names[list.count++] = item->text;
    }
    free(place->items);
    *place = (struct dl_path_list){0};
    return names == NULL ? dl_err_set(r->err, DL_ENOMEM, "%s: no memory for %s", r->origin, path)
                         : dl_path_list_copy(&list, NULL, path, place, r->err);
}

static enum dl_rc read_raw(struct reader *r, const struct dl_field *field, void *base, const struct dl_node *node,
                           const char *path)
{
    if (node->kind != DL_NODE_MAP) {
        return fail(r, node, path, "a mapping is expected");
    }
    struct dl_buf json;
    dl_buf_init(&json, DL_SPEC_BYTES_MAX);
    dl_node_to_json(node, &json);
    char *text = dl_buf_take(&json);
    if (text == NULL) {
        return dl_err_set(r->err, DL_ENOMEM, "%s: no memory for %s", r->origin, path);
    }
    char **place = (char **)((char *)base + field->offset);
    free(*place);
    *place = text;
    return DL_OK;
}

static enum dl_rc read_field(struct reader *r, const struct scope *scope, const struct dl_field *field,
                             const struct dl_node *node, const char *path)
{
    if (field->type == DL_FIELD_PATHS) {
        return read_paths(r, field, node, path);
    }
    if (field->type == DL_FIELD_RAW) {
        return read_raw(r, field, scope->base, node, path);
    }
    if (node->kind != DL_NODE_SCALAR) {
        return fail(r, node, path, "a single value is expected, not a list or mapping");
    }
    struct dl_err inner;
    enum dl_rc rc = dl_field_set(field, scope->base, node->text, node->quoted, &inner);
    return rc == DL_OK ? DL_OK : fail(r, node, path, inner.text);
}

/* --- structure --- */

static enum dl_rc read_map(struct reader *r, const struct scope *scope, const char *inner, const struct dl_node *map);
static enum dl_rc read_pools(struct reader *r, const struct dl_node *list);

static enum dl_rc read_entry(struct reader *r, const struct scope *scope, const char *inner, const struct dl_node *node)
{
    char below[128], path[224];
    snprintf(below, sizeof below, "%s%s%.60s", inner, inner[0] != 0 ? "." : "", node->key);
    snprintf(path, sizeof path, "%s.%s", scope->prefix, below);
    if (scope->base == r->spec && strcmp(below, "learners.pools") == 0) {
        return read_pools(r, node);
    }
    bool is_branch = false;
    size_t length = strlen(below);
    for (size_t i = 0; i < scope->count; i++) {
        const struct dl_field *field = &scope->fields[i];
        if (strcmp(field->path, below) == 0) {
            if (dl_node_is_null(node)) {
                return DL_OK; /* As the API server: null is absent. */
            }
            if (scope->seen != NULL) {
                scope->seen[i] = true;
            }
            return read_field(r, scope, field, node, path);
        }
        is_branch = is_branch || (strncmp(field->path, below, length) == 0 && field->path[length] == '.');
    }
    if (!is_branch) {
        return r->how->is_stored ? DL_OK : unknown_field(r, scope, inner, node, path);
    }
    if (dl_node_is_null(node)) {
        return DL_OK;
    }
    if (node->kind != DL_NODE_MAP) {
        return fail(r, node, path, "a mapping is expected");
    }
    return read_map(r, scope, below, node);
}

static enum dl_rc read_map(struct reader *r, const struct scope *scope, const char *inner, const struct dl_node *map)
{
    for (const struct dl_node *child = map->first; child != NULL; child = child->next) {
        enum dl_rc rc = read_entry(r, scope, inner, child);
        if (rc != DL_OK) {
            return rc;
        }
    }
    return DL_OK;
}

static enum dl_rc read_pools(struct reader *r, const struct dl_node *list)
{
    struct dl_learners_spec *learners = &r->spec->learners;
    if (dl_node_is_null(list)) {
        return DL_OK;
    }
    if (list->kind != DL_NODE_LIST) {
        return fail(r, list, "spec.learners.pools", "a list of pools is expected");
    }
    uint32_t count = 0;
    for (const struct dl_node *item = list->first; item != NULL; item = item->next) {
        struct scope scope = {.fields = dl_pool_fields, .count = dl_pool_field_count};
        snprintf(scope.prefix, sizeof scope.prefix, "spec.learners.pools[%u]", count);
        if (item->kind != DL_NODE_MAP) {
            return fail(r, item, scope.prefix, "a mapping is expected");
        }
        if (count == DL_SPEC_POOLS_MAX) {
            return fail(r, item, scope.prefix, "at most 16 pools");
        }
        struct dl_pool_spec *pool = &learners->pools[count];
        scope.base = pool;
        learners->pool_count = ++count; /* From here on the spec owns the pool's template. */
        enum dl_rc rc = dl_fields_preset(dl_pool_fields, dl_pool_field_count, pool, r->err);
        if (rc == DL_OK) {
            rc = read_map(r, &scope, "", item);
        }
        if (rc != DL_OK) {
            return rc;
        }
        pool->scavenge.enabled = pool->scavenge.max > 0;
        if (pool->name[0] == 0) {
            return fail(r, item, scope.prefix, "name is required: a DNS label (lower-case letters, digits, '-')");
        }
        for (uint32_t i = 0; i + 1 < count; i++) {
            if (strcmp(learners->pools[i].name, pool->name) == 0) {
                return fail(r, item, scope.prefix, "name: another pool has the same name");
            }
        }
    }
    return DL_OK;
}

/* Names of services must begin with a letter, and a StatefulSet's name leaves room for the suffixes of its pods'
 * labels. */
static bool is_job_name(const struct dl_node *node)
{
    return dl_is_dns_label(node->text) && strlen(node->text) <= DL_SPEC_JOB_NAME_MAX &&
           dl_scalar_is_text(node->text, node->quoted) && !isdigit((unsigned char)node->text[0]);
}

static enum dl_rc read_head(struct reader *r, const struct dl_node *root)
{
    static const char *const known[] = {"apiVersion", "kind", "metadata", "spec", "status"};
    if (root->kind != DL_NODE_MAP) {
        return fail(r, root, "manifest", "a mapping with apiVersion, kind, metadata and spec is expected");
    }
    for (const struct dl_node *child = root->first; child != NULL; child = child->next) {
        bool found = false;
        for (size_t i = 0; i < DL_COUNT_OF(known); i++) {
            found = found || strcmp(child->key, known[i]) == 0;
        }
        if (!found) {
            return fail(r, child, child->key, "unknown field; allowed are apiVersion, kind, metadata, spec");
        }
    }
    const struct dl_node *version = dl_node_get(root, "apiVersion"), *kind = dl_node_get(root, "kind");
    if (version == NULL || version->kind != DL_NODE_SCALAR || strcmp(version->text, DL_SPEC_API_VERSION) != 0) {
        return fail(r, version != NULL ? version : root, "apiVersion", "must be " DL_SPEC_API_VERSION);
    }
    if (kind == NULL || kind->kind != DL_NODE_SCALAR || strcmp(kind->text, DL_SPEC_KIND) != 0) {
        return fail(r, kind != NULL ? kind : root, "kind", "must be " DL_SPEC_KIND);
    }
    const struct dl_node *metadata = dl_node_get(root, "metadata");
    const struct dl_node *name = dl_node_get(metadata, "name"), *space = dl_node_get(metadata, "namespace");
    if (name == NULL || name->kind != DL_NODE_SCALAR || !is_job_name(name)) {
        const char *said = name != NULL && name->kind == DL_NODE_SCALAR ? name->text : NULL;
        char text[200];
        snprintf(text, sizeof text,
                 "%s%.64s%sa DNS label is required: at most 45 of lower-case letters, digits and '-', a letter first",
                 said != NULL ? "'" : "", said != NULL ? said : "", said != NULL ? "': " : "");
        return fail(r, name != NULL ? name : root, "metadata.name", text);
    }
    if (space != NULL && (space->kind != DL_NODE_SCALAR || !dl_scalar_is_text(space->text, space->quoted) ||
                          !dl_is_dns_label(space->text))) {
        return fail(r, space, "metadata.namespace", "must be a DNS label");
    }
    snprintf(r->spec->name, sizeof r->spec->name, "%s", name->text);
    snprintf(r->spec->namespace_name, sizeof r->spec->namespace_name, "%s", space != NULL ? space->text : "default");
    return DL_OK;
}

static enum dl_rc read_spec(struct reader *r, const struct dl_node *root)
{
    const struct dl_node *map = dl_node_get(root, "spec");
    if (map == NULL || map->kind != DL_NODE_MAP) {
        return fail(r, map != NULL ? map : root, "spec", "a mapping is required");
    }
    struct scope scope = {dl_spec_fields, dl_spec_field_count, r->spec, r->seen, "spec"};
    enum dl_rc rc = dl_fields_preset(dl_spec_fields, dl_spec_field_count, r->spec, r->err);
    if (rc == DL_OK) {
        rc = read_map(r, &scope, "", map);
    }
    bool is_invited = r->spec->invitation[0] != 0;
    if (is_invited && r->spec->training.token_budget == 0) {
        r->spec->training.token_budget = 1; /* A placeholder within bounds: the inviting job's budget applies. */
    }
    for (size_t i = 0; rc == DL_OK && i < dl_spec_field_count; i++) {
        r->seen[i] = r->seen[i] || dl_field_keep(&dl_spec_fields[i], r->how, r->spec);
        if ((dl_spec_fields[i].flags & DL_FIELD_REQUIRED) != 0 && !r->seen[i] && !is_invited) {
            rc = dl_err_set(r->err, DL_EINVAL, "%s:%u: spec.%s is required: %s", r->origin, map->line,
                            dl_spec_fields[i].path, dl_spec_fields[i].text);
        }
        if (!r->seen[i]) {
            dl_field_omit(&dl_spec_fields[i], r->spec);
        }
    }
    return rc;
}

static bool was_seen(const struct reader *r, const char *path)
{
    for (size_t i = 0; i < dl_spec_field_count; i++) {
        if (strcmp(dl_spec_fields[i].path, path) == 0) {
            return r->seen[i];
        }
    }
    return false;
}

enum dl_rc dl_spec_read(const struct dl_node *root, const char *origin, const struct dl_spec_reading *how,
                        struct dl_spec **out, struct dl_spec_warnings *warnings, struct dl_err *err)
{
    struct reader r = {.origin = origin, .err = err, .how = how, .spec = calloc(1, sizeof *r.spec)};
    if (r.spec == NULL) {
        return dl_err_set(err, DL_ENOMEM, "%s: no memory for the job", origin);
    }
    enum dl_rc rc = read_head(&r, root);
    if (rc == DL_OK) {
        rc = read_spec(&r, root);
    }
    if (rc == DL_OK) {
        struct dl_spec_warnings ignored = {.count = 0};
        warnings = warnings != NULL ? warnings : &ignored;
        warnings->count = 0;
        r.spec->learners.has_max = was_seen(&r, "learners.max");
        const struct dl_node *rule =
            dl_node_get(dl_node_get(dl_node_get(root, "metadata"), "annotations"), DL_RULE_ANNOTATION);
        rc =
            dl_rule_resolve(r.spec, rule != NULL && rule->kind == DL_NODE_SCALAR ? rule->text : NULL, how->before, err);
        rc = rc == DL_OK ? dl_spec_check(r.spec, was_seen(&r, "learners.replicas"), warnings, err) : rc;
        if (rc != DL_OK) {
            rc = dl_err_wrap(err, "%s", origin);
        }
    }
    if (rc != DL_OK) {
        dl_spec_free(r.spec);
        return rc;
    }
    *out = r.spec;
    return DL_OK;
}

void dl_spec_free(struct dl_spec *spec)
{
    if (spec == NULL) {
        return;
    }
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        free(spec->learners.pools[i].template_json);
    }
    free(spec->training.data.paths.items);
    free(spec->training.data.validation_paths.items);
    free(spec->evaluator.command.items);
    free(spec->evaluator.resources_json);
    free(spec->syncer.template_json);
    free(spec->syncer.expose.annotations_json);
    free(spec);
}
