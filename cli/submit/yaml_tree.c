/* Reads with common/text/yaml.h, and writes with libyaml's emitter (see yaml_tree.h). */
#include "cli/submit/yaml_tree.h"

#include <ctype.h>
#include <string.h>
#include <yaml.h>

#include "common/mem.h"
#include "common/text/yaml.h"

/* Returns NULL for lack of memory. */
static cJSON *convert(const struct dl_node *node)
{
    if (node->kind == DL_NODE_SCALAR) {
        char json[DL_SCALAR_MAX];
        switch (dl_scalar_read(node->text, node->quoted, json)) {
        case DL_SCALAR_TEXT: return cJSON_CreateString(node->text);
        case DL_SCALAR_NULL: return cJSON_CreateNull();
        case DL_SCALAR_BOOL:
        case DL_SCALAR_NUMBER: return cJSON_CreateRaw(json);
        }
    }
    cJSON *parent = node->kind == DL_NODE_MAP ? cJSON_CreateObject() : cJSON_CreateArray();
    for (const struct dl_node *child = node->first; child != NULL; child = child->next) {
        cJSON *item = convert(child);
        if (!(node->kind == DL_NODE_MAP ? cJSON_AddItemToObject(parent, child->key, item)
                                        : cJSON_AddItemToArray(parent, item))) {
            cJSON_Delete(item);
            cJSON_Delete(parent);
            return NULL;
        }
    }
    return parent;
}

enum dl_rc op_yaml_tree_parse(const char *text, cJSON **out, struct dl_err *err)
{
    struct dl_node *root = NULL;
    enum dl_rc rc = dl_yaml_parse(text, strlen(text), "the job", &root, err);
    if (rc != DL_OK) {
        return rc;
    }
    *out = root != NULL ? convert(root) : cJSON_CreateNull();
    dl_node_free(root);
    return *out != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the job");
}

/* YAML readers disagree on dates and other plain scalars that begin with a digit or a sign, so those get quotes. */
static int add_text(yaml_document_t *document, const char *text)
{
    bool is_plain = (isalpha((unsigned char)text[0]) || text[0] == '/') && dl_scalar_is_text(text, false);
    return yaml_document_add_scalar(document, NULL, (const yaml_char_t *)text, -1,
                                    is_plain ? YAML_ANY_SCALAR_STYLE : YAML_DOUBLE_QUOTED_SCALAR_STYLE);
}

/* Returns the node's ID, or 0 after a failure. */
static int add(yaml_document_t *document, const cJSON *tree)
{
    if (cJSON_IsString(tree)) {
        return add_text(document, tree->valuestring);
    }
    bool is_map = cJSON_IsObject(tree);
    if (!is_map && !cJSON_IsArray(tree)) {
        DL_AUTO_FREE char *text = cJSON_PrintUnformatted(tree);
        return text != NULL ? yaml_document_add_scalar(document, NULL, (yaml_char_t *)text, -1, YAML_PLAIN_SCALAR_STYLE)
                            : 0;
    }
    int parent = is_map ? yaml_document_add_mapping(document, NULL, YAML_BLOCK_MAPPING_STYLE)
                        : yaml_document_add_sequence(document, NULL, YAML_BLOCK_SEQUENCE_STYLE);
    for (const cJSON *child = tree->child; parent != 0 && child != NULL; child = child->next) {
        int key = is_map ? add_text(document, child->string) : 1, value = add(document, child);
        bool is_added = key != 0 && value != 0 &&
                        (is_map ? yaml_document_append_mapping_pair(document, parent, key, value)
                                : yaml_document_append_sequence_item(document, parent, value)) != 0;
        parent = is_added ? parent : 0;
    }
    return parent;
}

enum dl_rc op_yaml_tree_print(const cJSON *tree, FILE *file, struct dl_err *err)
{
    yaml_emitter_t emitter;
    yaml_document_t document;
    if (tree == NULL || yaml_emitter_initialize(&emitter) == 0) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the manifests");
    }
    yaml_emitter_set_output_file(&emitter, file);
    yaml_emitter_set_width(&emitter, -1);
    bool is_written = yaml_document_initialize(&document, NULL, NULL, NULL, 0, 1) != 0;
    if (is_written && add(&document, tree) == 0) {
        yaml_document_delete(&document);
        is_written = false;
    }
    is_written = is_written && yaml_emitter_dump(&emitter, &document) != 0 && fflush(file) == 0; /* Frees it. */
    yaml_emitter_delete(&emitter);
    return is_written ? DL_OK : dl_err_set(err, DL_EIO, "the manifests could not be written");
}
