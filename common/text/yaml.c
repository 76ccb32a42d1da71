/* Manifest text to a tree of nodes, over libyaml's events; aliases become copies of what they name. */
#include "common/text/yaml.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <yaml.h>

#include "common/mem.h"

struct anchor {
    char *name;
    const struct dl_node *node;
};

struct builder {
    yaml_parser_t parser;
    const char *origin;
    const char *text; /* What is parsed. */
    size_t size;
    uint32_t nodes;
    size_t copied_bytes;
    /* Anchors of the document that is being read. When two have one name the later one counts. */
    struct anchor *anchors;
    uint32_t anchor_count;
    struct dl_node *merged; /* Values of merge keys: not part of the tree, but aliases may name them. */
    struct dl_err *err;
};

void dl_node_free(struct dl_node *node)
{
    while (node != NULL) {
        struct dl_node *next = node->next;
        dl_node_free(node->first);
        free(node->key);
        free(node->text);
        free(node);
        node = next;
    }
}

/* The number of a line with a no-break space, which looks like a space and is none, where the parser has stumbled, or
 * the line before; 0: there is none. */
static size_t no_break_space(const struct builder *b)
{
    size_t line = 1, problem = b->parser.problem_mark.line + 1;
    for (const char *at = b->text, *end = at + b->size; at < end && line <= problem; line++) {
        const char *stop = memchr(at, '\n', (size_t)(end - at));
        stop = stop == NULL ? end : stop;
        if (line + 1 >= problem && memmem(at, (size_t)(stop - at), "\xc2\xa0", 2) != NULL) {
            return line;
        }
        at = stop + 1;
    }
    return 0;
}

static enum dl_rc syntax_error(struct builder *b)
{
    const char *problem = b->parser.problem != NULL ? b->parser.problem : "syntax error";
    if (strcmp(problem, "found character that cannot start any token") == 0) {
        return dl_err_set(b->err, DL_EINVAL,
                          "%s:%zu: not valid YAML: a value begins with a tab, or with a character that needs quotes; "
                          "indent with spaces",
                          b->origin, b->parser.problem_mark.line + 1);
    }
    if (b->parser.error == YAML_MEMORY_ERROR) {
        return dl_err_set(b->err, DL_ENOMEM, "%s: no memory to parse it", b->origin);
    }
    size_t copied = no_break_space(b);
    if (copied > 0) {
        return dl_err_set(b->err, DL_EINVAL,
                          "%s:%zu: not valid YAML: there is a no-break space, as copied from a web page; write a space",
                          b->origin, copied);
    }
    return dl_err_set(b->err, DL_EINVAL, "%s:%zu: not valid YAML: %s%s%s", b->origin, b->parser.problem_mark.line + 1,
                      problem, b->parser.context != NULL ? " " : "",
                      b->parser.context != NULL ? b->parser.context : "");
}

static enum dl_rc next_event(struct builder *b, yaml_event_t *event)
{
    return yaml_parser_parse(&b->parser, event) ? DL_OK : syntax_error(b);
}

static enum dl_rc no_memory(struct builder *b)
{
    return dl_err_set(b->err, DL_ENOMEM, "%s: no memory to parse it", b->origin);
}

static enum dl_rc node_new(struct builder *b, enum dl_node_kind kind, uint32_t line, struct dl_node **out)
{
    if (++b->nodes > DL_YAML_NODES_MAX) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%u: more than %d values", b->origin, line, DL_YAML_NODES_MAX);
    }
    struct dl_node *node = calloc(1, sizeof *node);
    if (node == NULL) {
        return no_memory(b);
    }
    node->kind = kind;
    node->line = line;
    *out = node;
    return DL_OK;
}

/* --- anchors and aliases --- */

/* Remembers a finished node, so that nothing can contain itself. */
static enum dl_rc remember(struct builder *b, const char *name, const struct dl_node *node)
{
    if (name == NULL) {
        return DL_OK;
    }
    if (b->anchor_count == DL_YAML_ANCHORS_MAX) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%u: more than %d anchors", b->origin, node->line, DL_YAML_ANCHORS_MAX);
    }
    if (b->anchors == NULL) {
        b->anchors = calloc(DL_YAML_ANCHORS_MAX, sizeof *b->anchors);
    }
    char *copy = b->anchors != NULL ? strdup(name) : NULL;
    if (copy == NULL) {
        return no_memory(b);
    }
    b->anchors[b->anchor_count++] = (struct anchor){copy, node};
    return DL_OK;
}

static void forget_anchors(struct builder *b)
{
    while (b->anchor_count > 0) {
        free(b->anchors[--b->anchor_count].name);
    }
}

static enum dl_rc copy_text(struct builder *b, const char *text, uint32_t line, char **out)
{
    if (text == NULL) {
        return DL_OK;
    }
    b->copied_bytes += strlen(text) + 1;
    if (b->copied_bytes > DL_YAML_COPIED_BYTES_MAX) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%u: aliases repeat more than %d bytes of text", b->origin, line,
                          DL_YAML_COPIED_BYTES_MAX);
    }
    *out = strdup(text);
    return *out != NULL ? DL_OK : no_memory(b);
}

/* Errors name `line`, where the alias stands. */
static enum dl_rc copy_node(struct builder *b, const struct dl_node *from, uint32_t line, unsigned depth,
                            struct dl_node **out)
{
    if (depth > DL_YAML_DEPTH_MAX) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%u: nested deeper than %d levels", b->origin, line, DL_YAML_DEPTH_MAX);
    }
    struct dl_node *node = NULL;
    enum dl_rc rc = node_new(b, from->kind, line, &node);
    if (rc != DL_OK) {
        return rc;
    }
    node->line = from->line;
    node->quoted = from->quoted;
    rc = copy_text(b, from->text, line, &node->text);
    struct dl_node **tail = &node->first;
    for (const struct dl_node *child = from->first; rc == DL_OK && child != NULL; child = child->next) {
        rc = copy_node(b, child, line, depth + 1, tail);
        if (rc == DL_OK) {
            rc = copy_text(b, child->key, line, &(*tail)->key);
            tail = &(*tail)->next;
        }
    }
    if (rc != DL_OK) {
        dl_node_free(node);
        return rc;
    }
    *out = node;
    return DL_OK;
}

static enum dl_rc build_alias(struct builder *b, const yaml_event_t *event, unsigned depth, struct dl_node **out)
{
    const char *name = (const char *)event->data.alias.anchor;
    uint32_t line = (uint32_t)event->start_mark.line + 1;
    for (uint32_t i = b->anchor_count; i > 0; i--) {
        if (strcmp(b->anchors[i - 1].name, name) == 0) {
            return copy_node(b, b->anchors[i - 1].node, line, depth, out);
        }
    }
    return dl_err_set(b->err, DL_EINVAL, "%s:%u: alias '*%s': there is no finished '&%s' before it", b->origin, line,
                      name, name);
}

/* --- nodes --- */

/* YAML's own tags (!!str, !!int, ...) may say what a value is anyhow; !!str makes text of a plain one. */
static enum dl_rc read_tag(struct builder *b, const yaml_event_t *event, const yaml_char_t *tag, bool *is_text)
{
    static const char *const known[] = {YAML_STR_TAG,  YAML_INT_TAG, YAML_FLOAT_TAG, YAML_BOOL_TAG,
                                        YAML_NULL_TAG, YAML_MAP_TAG, YAML_SEQ_TAG};
    *is_text = tag != NULL && strcmp((const char *)tag, YAML_STR_TAG) == 0;
    for (size_t i = 0; i < DL_COUNT_OF(known); i++) {
        if (tag == NULL || strcmp((const char *)tag, known[i]) == 0) {
            return DL_OK;
        }
    }
    return dl_err_set(b->err, DL_EINVAL, "%s:%zu: tag '%s' is not accepted, remove it", b->origin,
                      event->start_mark.line + 1, (const char *)tag);
}

static enum dl_rc build(struct builder *b, const yaml_event_t *event, unsigned depth, struct dl_node **out);

static enum dl_rc build_scalar(struct builder *b, const yaml_event_t *event, struct dl_node **out)
{
    bool is_text = false;
    enum dl_rc rc = read_tag(b, event, event->data.scalar.tag, &is_text);
    if (rc != DL_OK) {
        return rc;
    }
    if (memchr(event->data.scalar.value, 0, event->data.scalar.length) != NULL) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%zu: a zero byte in a string", b->origin, event->start_mark.line + 1);
    }
    struct dl_node *node = NULL;
    rc = node_new(b, DL_NODE_SCALAR, (uint32_t)event->start_mark.line + 1, &node);
    if (rc != DL_OK) {
        return rc;
    }
    node->quoted = is_text || event->data.scalar.style != YAML_PLAIN_SCALAR_STYLE;
    node->text = strdup((const char *)event->data.scalar.value);
    if (node->text == NULL) {
        dl_node_free(node);
        return no_memory(b);
    }
    *out = node;
    return DL_OK;
}

static bool is_merge_key(const yaml_event_t *event)
{
    return event->data.scalar.style == YAML_PLAIN_SCALAR_STYLE &&
           strcmp((const char *)event->data.scalar.value, "<<") == 0;
}

/* Takes a map's key from `event`, NULL for a merge key; DL_EINVAL when it is no scalar or stands there already. */
static enum dl_rc read_key(struct builder *b, const struct dl_node *map, const yaml_event_t *event, char **key)
{
    size_t line = event->start_mark.line + 1;
    if (event->type != YAML_SCALAR_EVENT) {
        return dl_err_set(b->err, DL_EINVAL,
                          "%s:%zu: a field name is expected here (a template is to be rendered first)", b->origin,
                          line);
    }
    const char *name = (const char *)event->data.scalar.value;
    if (is_merge_key(event)) {
        *key = NULL;
        return DL_OK;
    }
    const struct dl_node *twin = dl_node_get(map, name);
    if (twin != NULL) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%zu: field '%s' stands there twice, first in line %u", b->origin, line,
                          name, twin->line);
    }
    *key = strdup(name);
    return *key != NULL ? DL_OK : no_memory(b);
}

/* --- merge keys --- */

struct merge { /* `<<: *defaults` or `<<: [*a, *b]` of one map. */
    struct dl_node *value;
    uint32_t line;
    uint32_t before; /* So many fields stand before it. */
};

static uint32_t position(const struct dl_node *map, const struct dl_node *field)
{
    uint32_t index = 0;
    for (const struct dl_node *child = map->first; child != NULL && child != field; child = child->next) {
        index++;
    }
    return index;
}

/* Adds the fields of `source` that the map does not have. What stands before the merge key would be replaced by
 * kubectl, against YAML's rule: rather than choose one reading, that is refused. */
static enum dl_rc merge_map(struct builder *b, struct dl_node *map, const struct merge *merge,
                            const struct dl_node *source, unsigned depth)
{
    if (source->kind != DL_NODE_MAP) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%u: '<<' takes a mapping, or a list of them", b->origin, merge->line);
    }
    struct dl_node **tail = &map->first;
    while (*tail != NULL) {
        tail = &(*tail)->next;
    }
    for (const struct dl_node *field = source->first; field != NULL; field = field->next) {
        assert(field->key != NULL);
        const struct dl_node *own = dl_node_get(map, field->key);
        if (own != NULL && position(map, own) < merge->before) {
            return dl_err_set(b->err, DL_EINVAL,
                              "%s:%u: '<<' stands after field '%s', which kubectl would replace: write '<<' first",
                              b->origin, merge->line, field->key);
        }
        if (own != NULL) {
            continue;
        }
        enum dl_rc rc = copy_node(b, field, merge->line, depth + 1, tail);
        rc = rc == DL_OK ? copy_text(b, field->key, merge->line, &(*tail)->key) : rc;
        if (rc != DL_OK) {
            dl_node_free(*tail); /* One without a key is no part of a map. */
            *tail = NULL;
            return rc;
        }
        tail = &(*tail)->next;
    }
    return DL_OK;
}

static enum dl_rc merge_all(struct builder *b, struct dl_node *map, const struct merge *merge, unsigned depth)
{
    if (merge->value == NULL) {
        return DL_OK;
    }
    if (merge->value->kind != DL_NODE_LIST) {
        return merge_map(b, map, merge, merge->value, depth);
    }
    enum dl_rc rc = DL_OK;
    for (const struct dl_node *item = merge->value->first; rc == DL_OK && item != NULL; item = item->next) {
        rc = merge_map(b, map, merge, item, depth);
    }
    return rc;
}

/* --- maps and lists --- */

/* Reads one value into the end of `parent`; under a merge key into `merge`. */
static enum dl_rc build_child(struct builder *b, const yaml_event_t *event, unsigned depth, char *key,
                              struct dl_node ***tail, struct merge *merge)
{
    struct dl_node *child = NULL;
    enum dl_rc rc = build(b, event, depth + 1, &child);
    if (rc != DL_OK) {
        free(key);
        return rc;
    }
    if (merge == NULL) {
        child->key = key;
        **tail = child;
        *tail = &child->next;
        return DL_OK;
    }
    bool is_second = merge->value != NULL;
    merge->value = child;
    merge->line = (uint32_t)event->start_mark.line + 1;
    child->next = b->merged;
    b->merged = child;
    return is_second ? dl_err_set(b->err, DL_EINVAL, "%s:%u: '<<' stands there twice: write one, with a list",
                                  b->origin, merge->line)
                     : DL_OK;
}

/* Reads the children of a map or list up to its end. */
static enum dl_rc build_children(struct builder *b, struct dl_node *parent, unsigned depth)
{
    bool is_map = parent->kind == DL_NODE_MAP;
    yaml_event_type_t end = is_map ? YAML_MAPPING_END_EVENT : YAML_SEQUENCE_END_EVENT;
    struct dl_node **tail = &parent->first;
    struct merge merge = {0};
    for (;;) {
        yaml_event_t event;
        char *key = NULL;
        enum dl_rc rc = next_event(b, &event);
        if (rc != DL_OK) {
            return rc;
        }
        if (event.type == end) {
            yaml_event_delete(&event);
            return merge_all(b, parent, &merge, depth);
        }
        if (is_map) {
            rc = read_key(b, parent, &event, &key);
            yaml_event_delete(&event);
            rc = rc == DL_OK ? next_event(b, &event) : rc;
            if (rc != DL_OK) {
                free(key);
                return rc;
            }
        }
        bool is_merge = is_map && key == NULL;
        rc = build_child(b, &event, depth, key, &tail, is_merge ? &merge : NULL);
        merge.before += merge.value == NULL;
        yaml_event_delete(&event);
        if (rc != DL_OK) {
            return rc;
        }
    }
}

static enum dl_rc build_collection(struct builder *b, const yaml_event_t *event, unsigned depth, struct dl_node **out)
{
    bool is_map = event->type == YAML_MAPPING_START_EVENT, ignored = false;
    struct dl_node *node = NULL;
    enum dl_rc rc =
        read_tag(b, event, is_map ? event->data.mapping_start.tag : event->data.sequence_start.tag, &ignored);
    if (rc == DL_OK) {
        rc = node_new(b, is_map ? DL_NODE_MAP : DL_NODE_LIST, (uint32_t)event->start_mark.line + 1, &node);
    }
    if (rc != DL_OK) {
        return rc;
    }
    rc = build_children(b, node, depth);
    if (rc != DL_OK) {
        dl_node_free(node);
        return rc;
    }
    *out = node;
    return DL_OK;
}

static enum dl_rc build(struct builder *b, const yaml_event_t *event, unsigned depth, struct dl_node **out)
{
    if (depth > DL_YAML_DEPTH_MAX) {
        return dl_err_set(b->err, DL_EINVAL, "%s:%zu: nested deeper than %d levels", b->origin,
                          event->start_mark.line + 1, DL_YAML_DEPTH_MAX);
    }
    if (event->type == YAML_ALIAS_EVENT) {
        return build_alias(b, event, depth, out);
    }
    struct dl_node *node = NULL;
    bool is_scalar = event->type == YAML_SCALAR_EVENT;
    enum dl_rc rc = is_scalar ? build_scalar(b, event, &node) : build_collection(b, event, depth, &node);
    const yaml_char_t *anchor = is_scalar                                 ? event->data.scalar.anchor
                                : event->type == YAML_MAPPING_START_EVENT ? event->data.mapping_start.anchor
                                                                          : event->data.sequence_start.anchor;
    rc = rc == DL_OK ? remember(b, (const char *)anchor, node) : rc;
    if (rc != DL_OK) {
        dl_node_free(node);
        return rc;
    }
    *out = node;
    return DL_OK;
}

/* --- JSON --- */

/* One of the two halves in which JSON writes a character beyond U+FFFF, such as "\ud83d": `first` is the lowest
 * of the 1024 that are meant. 0: there is none. */
static uint32_t read_surrogate(const char *text, const char *end, uint32_t first)
{
    char digits[5] = "";
    if (end - text < 6 || text[0] != '\\' || text[1] != 'u') {
        return 0;
    }
    memcpy(digits, text + 2, 4);
    uint32_t unit = strspn(digits, "0123456789abcdefABCDEF") == 4 ? (uint32_t)strtoul(digits, NULL, 16) : 0;
    return unit >= first && unit < first + 0x400 ? unit : 0;
}

static void append_utf8(struct dl_buf *out, uint32_t character)
{
    const char bytes[] = {(char)(0xf0 | character >> 18), (char)(0x80 | (character >> 12 & 0x3f)),
                          (char)(0x80 | (character >> 6 & 0x3f)), (char)(0x80 | (character & 0x3f))};
    dl_buf_append(out, bytes, sizeof bytes);
}

/* kubectl takes JSON for what it is. libyaml reads it as YAML, which nearly is the same: here the characters that JSON
 * writes in two halves become whole, and objects that follow each other become documents. */
static void json_to_yaml(const char *text, size_t size, struct dl_buf *out)
{
    const char *end = text + size;
    char before = 0; /* The last character outside of strings that is no space. */
    bool is_string = false;
    unsigned depth = 0;
    for (const char *at = text; at < end; at++) {
        if (is_string && *at == '\\' && end - at > 1) {
            uint32_t high = read_surrogate(at, end, 0xd800), low = high != 0 ? read_surrogate(at + 6, end, 0xdc00) : 0;
            if (low != 0) {
                append_utf8(out, 0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00));
                at += 11;
            } else {
                dl_buf_append(out, at++, 2);
            }
            continue;
        }
        is_string = is_string != (*at == '"');
        if (!is_string && depth == 0 && *at == '{' && before == '}') {
            dl_buf_puts(out, at[-1] == '\n' ? "--- " : "\n--- "); /* The lines keep their numbers. */
        }
        if (!is_string && strchr(" \t\r\n", *at) == NULL) {
            depth += *at == '{' || *at == '[';
            depth -= depth > 0 && (*at == '}' || *at == ']');
            before = *at;
        }
        dl_buf_append(out, at, 1);
    }
}

static bool is_json(const char *text, size_t size)
{
    size_t at = 0;
    while (at < size && strchr(" \t\r\n", text[at]) != NULL) {
        at++;
    }
    return at < size && text[at] == '{';
}

/* --- documents --- */

static enum dl_rc build_documents(struct builder *b, struct dl_node **out)
{
    for (;;) {
        yaml_event_t event;
        enum dl_rc rc = next_event(b, &event);
        if (rc != DL_OK) {
            return rc;
        }
        yaml_event_type_t type = event.type;
        if (type == YAML_SCALAR_EVENT || type == YAML_MAPPING_START_EVENT || type == YAML_SEQUENCE_START_EVENT ||
            type == YAML_ALIAS_EVENT) {
            rc = build(b, &event, 0, out);
            forget_anchors(b);
            if (rc == DL_OK && dl_node_is_null(*out)) {
                dl_node_free(*out);
                *out = NULL;
            } else if (rc == DL_OK) {
                out = &(*out)->next;
            }
        }
        yaml_event_delete(&event);
        if (rc != DL_OK || type == YAML_STREAM_END_EVENT) {
            return rc;
        }
    }
}

enum dl_rc dl_yaml_parse_all(const char *text, size_t size, const char *origin, struct dl_node **out,
                             struct dl_err *err)
{
    struct builder b = {.origin = origin, .err = err};
    if (!yaml_parser_initialize(&b.parser)) {
        return dl_err_set(err, DL_ENOMEM, "%s: no memory to parse it", origin);
    }
    struct dl_buf yaml;
    dl_buf_init(&yaml, 6 * size + 1); /* Each object, of two bytes at least, may need a line more. */
    if (is_json(text, size)) {
        json_to_yaml(text, size, &yaml);
        text = yaml.data;
        size = yaml.size;
    }
    struct dl_node *root = NULL;
    enum dl_rc rc = yaml.failed ? no_memory(&b) : DL_OK;
    if (rc == DL_OK) {
        b.text = text;
        b.size = size;
        yaml_parser_set_input_string(&b.parser, (const unsigned char *)text, size);
        rc = build_documents(&b, &root);
    }
    yaml_parser_delete(&b.parser);
    dl_buf_release(&yaml);
    dl_node_free(b.merged);
    free(b.anchors);
    if (rc != DL_OK) {
        dl_node_free(root);
        return rc;
    }
    *out = root;
    return DL_OK;
}

enum dl_rc dl_yaml_parse(const char *text, size_t size, const char *origin, struct dl_node **out, struct dl_err *err)
{
    struct dl_node *root = NULL;
    enum dl_rc rc = dl_yaml_parse_all(text, size, origin, &root, err);
    if (rc == DL_OK && root != NULL && root->next != NULL) {
        rc = dl_err_set(err, DL_EINVAL, "%s:%u: a second document; one is expected", origin, root->next->line);
    }
    if (rc != DL_OK) {
        dl_node_free(root);
        return rc;
    }
    *out = root;
    return DL_OK;
}

const struct dl_node *dl_node_get(const struct dl_node *map, const char *key)
{
    if (map == NULL || map->kind != DL_NODE_MAP) {
        return NULL;
    }
    for (const struct dl_node *child = map->first; child != NULL; child = child->next) {
        if (strcmp(child->key, key) == 0) {
            return child;
        }
    }
    return NULL;
}
