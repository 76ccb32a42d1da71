/* The watches on DRA's objects (see devices.h). */
#include "operator/controller/devices.h"

#include <stdlib.h>

#include "common/log.h"
#include "common/mem.h"
#include "operator/render/objects_internal.h"

/* Takes `value`. NULL removes the entry. */
static void put(struct op_map *map, const char *namespace, const char *name, void *value)
{
    char key[OP_KEY_MAX];
    struct dl_err err;
    bool has_key = namespace[0] != 0 && op_key_write(key, namespace, name);
    free(op_map_remove(map, has_key ? key : name));
    if (value != NULL && op_map_put(map, has_key ? key : name, value, &err) != DL_OK) {
        free(value);
    }
}

static struct op_devices *devices_of(void *context)
{
    return ((struct op_controller *)context)->devices;
}

static void on_slice(void *context, const struct op_object *object)
{
    put(&devices_of(context)->slices, "", object->name, op_device_slice_read(object->json));
}

static void on_slice_gone(void *context, const char *, const char *name)
{
    put(&devices_of(context)->slices, "", name, NULL);
}

static void on_claim(void *context, const struct op_object *object)
{
    put(&devices_of(context)->claims, object->namespace, object->name, op_device_claim_read(object->json));
}

static void on_claim_gone(void *context, const char *namespace, const char *name)
{
    put(&devices_of(context)->claims, namespace, name, NULL);
}

static void on_node(void *context, const struct op_object *object)
{
    DL_AUTO_JSON cJSON *node = cJSON_CreateObject();
    const cJSON *labels = dl_json_member(dl_json_member(object->json, "metadata"), "labels");
    const cJSON *allocatable = dl_json_member(dl_json_member(object->json, "status"), "allocatable");
    op_tree_text(op_tree_object(node, "metadata"), "name", object->name);
    cJSON_AddItemToObject(op_tree_object(node, "metadata"), "labels", cJSON_Duplicate(labels, true));
    cJSON_AddItemToObject(node, "spec", cJSON_Duplicate(dl_json_member(object->json, "spec"), true));
    cJSON_AddItemToObject(node, "allocatable", cJSON_Duplicate(allocatable, true));
    put(&devices_of(context)->nodes, "", object->name, cJSON_PrintUnformatted(node));
}

static void on_node_gone(void *context, const char *, const char *name)
{
    put(&devices_of(context)->nodes, "", name, NULL);
}

static void on_template(void *context, const struct op_object *object)
{
    /* An evaluator's template copies a driver's parameters, whose numbers must stay numbers. */
    DL_AUTO_JSON cJSON *template = cJSON_ParseWithLength(object->text, object->size);
    op_tree_set(op_tree_object(devices_of(context)->templates, object->namespace), object->name,
                cJSON_Duplicate(dl_json_member(dl_json_member(template, "spec"), "spec"), true));
}

static void on_template_gone(void *context, const char *namespace, const char *name)
{
    cJSON *all = devices_of(context)->templates, *own = cJSON_GetObjectItemCaseSensitive(all, namespace);
    cJSON_DeleteItemFromObjectCaseSensitive(own, name);
    if (cJSON_GetArraySize(own) == 0) {
        cJSON_DeleteItemFromObjectCaseSensitive(all, namespace);
    }
}

static void on_synced(void *)
{
}

/* Kubernetes has had this API since 1.34. */
static void on_failed(void *, const struct dl_err *err)
{
    dl_log(err->rc == DL_ENOTFOUND ? DL_LOG_DEBUG : DL_LOG_WARN, "watch error=\"%s\"", err->text);
}

static enum dl_rc watch(struct op_controller *c, struct op_reflector_options options, struct dl_err *err)
{
    struct op_devices *devices = c->devices;
    options.context = c;
    options.synced = on_synced;
    options.failed = on_failed;
    enum dl_rc rc = op_reflector_new(c->client, &options, &devices->reflectors[devices->reflector_count], err);
    devices->reflector_count += rc == DL_OK;
    return rc;
}

static void watch_inventory(struct op_controller *c)
{
    const struct op_reflector_options watches[] = {
        {.resource = &op_res_resource_slices, .changed = on_slice, .gone = on_slice_gone},
        {.resource = &op_res_resource_claims, .changed = on_claim, .gone = on_claim_gone},
        {.resource = &op_res_nodes, .changed = on_node, .gone = on_node_gone},
        c->devices->waiting_pods,
    };
    struct dl_err err;
    c->devices->first_of_inventory = c->devices->reflector_count;
    for (size_t i = 0; i < DL_COUNT_OF(watches); i++) {
        if (watch(c, watches[i], &err) != DL_OK) {
            dl_error("devices are not watched error=\"%s\"", err.text);
        }
    }
}

static void on_class(void *context, const struct op_object *object)
{
    struct op_devices *devices = devices_of(context);
    put(&devices->classes, "", object->name, op_device_class_read(object->json));
    op_tree_set(devices->class_specs, object->name, cJSON_Duplicate(dl_json_member(object->json, "spec"), true));
    if (devices->first_of_inventory == 0) {
        watch_inventory(context);
    }
}

static void on_class_gone(void *context, const char *, const char *name)
{
    put(&devices_of(context)->classes, "", name, NULL);
    cJSON_DeleteItemFromObjectCaseSensitive(devices_of(context)->class_specs, name);
}

enum dl_rc op_devices_start(struct op_controller *c, struct op_reflector_options waiting_pods, struct dl_err *err)
{
    c->devices->waiting_pods = waiting_pods;
    c->devices->class_specs = cJSON_CreateObject();
    c->devices->templates = cJSON_CreateObject();
    enum dl_rc rc = watch(
        c,
        (struct op_reflector_options){.resource = &op_res_device_classes, .changed = on_class, .gone = on_class_gone},
        err);
    for (uint32_t i = 0; rc == DL_OK && i < DL_MAX(c->options.space_count, 1u); i++) {
        rc = watch(c,
                   (struct op_reflector_options){.resource = &op_res_claim_templates,
                                                 .namespace = c->options.space_count > 0 ? c->options.spaces[i] : NULL,
                                                 .changed = on_template,
                                                 .gone = on_template_gone},
                   err);
    }
    return rc;
}

void op_devices_release(struct op_controller *c)
{
    struct op_devices *devices = c->devices;
    struct op_map *const maps[] = {&devices->classes, &devices->slices, &devices->claims, &devices->nodes};
    for (uint32_t i = 0; i < devices->reflector_count; i++) {
        op_reflector_free(devices->reflectors[i]);
    }
    for (size_t i = 0; i < DL_COUNT_OF(maps); i++) {
        const char *key;
        void *value;
        for (size_t place = 0; op_map_next(maps[i], &place, &key, &value);) {
            free(value);
        }
        op_map_release(maps[i]);
    }
    cJSON_Delete(devices->class_specs);
    cJSON_Delete(devices->templates);
}

bool op_devices_are_known(const struct op_controller *c)
{
    const struct op_devices *devices = c->devices;
    bool are = devices->first_of_inventory != 0;
    for (uint32_t i = devices->first_of_inventory; are && i < devices->reflector_count; i++) {
        are = op_reflector_is_synced(devices->reflectors[i]);
    }
    return are;
}

struct op_device_catalog op_devices_catalog(const struct op_controller *c, const char *namespace)
{
    return (struct op_device_catalog){.templates = dl_json_member(c->devices->templates, namespace),
                                      .classes = c->devices->class_specs};
}
