/* Reads ResourceSlices, DeviceClasses and ResourceClaims (see devices.h). */
#include "operator/reconcile/devices.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/text/json.h"

#define QUOTES "'\""

static uint64_t add_text(uint64_t digest, const char *text)
{
    return dl_hash64(text, strlen(text) + 1, digest);
}

static uint32_t fact_of(const char *name, size_t name_length, const char *value, size_t value_length)
{
    return (uint32_t)dl_hash64(value, value_length, dl_hash64(name, name_length, 0));
}

/* --- filters --- */

static const char *skip_spaces(const char *text)
{
    return text + strspn(text, " \t\r\n");
}

/* Takes `device.driver == 'a'` and `device.attributes['b'].name == 'a'`, and ignores any other term. */
static void add_comparison(struct op_filter *filter, const char *term, const char *end)
{
    const char *equals = memmem(term, (size_t)(end - term), "==", 2), *name_end = equals;
    if (equals == NULL || strncmp(term, "device.", strlen("device.")) != 0) {
        return;
    }
    while (isspace((unsigned char)name_end[-1])) {
        name_end--;
    }
    const char *name = name_end, *value = skip_spaces(equals + 2);
    while (name > term && (isalnum((unsigned char)name[-1]) || name[-1] == '_')) {
        name--;
    }
    if (name == term || name == name_end || name[-1] != '.' || value >= end || strchr(QUOTES, *value) == NULL) {
        return;
    }
    size_t length = strcspn(value + 1, QUOTES "\\");
    if (value[1 + length] == *value && skip_spaces(value + length + 2) == end && filter->count < OP_FILTER_FACTS_MAX) {
        filter->facts[filter->count++] = fact_of(name, (size_t)(name_end - name), value + 1, length);
    }
}

void op_filter_add(struct op_filter *filter, const cJSON *selectors)
{
    const cJSON *selector;
    cJSON_ArrayForEach(selector, selectors)
    {
        const char *term = dl_json_text(dl_json_member(selector, "cel"), "expression", "");
        /* With any of these, a comparison need not be true for the whole to be. */
        bool is_conjunction = strstr(term, "||") == NULL && strchr(term, '?') == NULL && strstr(term, "!(") == NULL;
        while (is_conjunction && *term != 0) {
            const char *next = strstr(term, "&&"), *end = next != NULL ? next : term + strlen(term);
            add_comparison(filter, skip_spaces(term), end);
            term = next != NULL ? next + 2 : end;
        }
    }
}

bool op_filter_matches(const struct op_filter *filter, const struct op_device *device)
{
    uint32_t found = 0;
    for (uint32_t i = 0; i < filter->count && found == i; i++) {
        for (uint32_t k = 0; k < device->fact_count && found == i; k++) {
            found += device->facts[k] == filter->facts[i];
        }
    }
    return found == filter->count;
}

/* --- slices and classes --- */

static uint64_t id_of(const char *driver, const char *pool, const char *device)
{
    return add_text(add_text(add_text(0, driver), pool), device);
}

static bool is_tainted(const cJSON *device)
{
    const cJSON *taint;
    bool is = false;
    cJSON_ArrayForEach(taint, dl_json_member(device, "taints"))
    {
        is = is || dl_json_is(taint, "effect", "NoSchedule") || dl_json_is(taint, "effect", "NoExecute");
    }
    return is;
}

static void read_device(const cJSON *from, const char *driver, const char *pool, struct op_device *out)
{
    uint64_t model = add_text(0, driver);
    const cJSON *item;
    out->id = id_of(driver, pool, dl_json_text(from, "name", ""));
    out->facts[out->fact_count++] = fact_of("driver", strlen("driver"), driver, strlen(driver));
    cJSON_ArrayForEach(item, dl_json_member(from, "attributes"))
    {
        const char *key = item->string != NULL ? item->string : "", *slash = strrchr(key, '/');
        const char *name = slash != NULL ? slash + 1 : key, *value = dl_json_text(item, "string", NULL);
        if (value != NULL && out->fact_count < OP_DEVICE_FACTS_MAX) {
            out->facts[out->fact_count++] = fact_of(name, strlen(name), value, strlen(value));
            model += strcmp(name, "productName") == 0 ? add_text(0, value) : 0;
        }
    }
    cJSON_ArrayForEach(item, dl_json_member(from, "capacity"))
    {
        model += add_text(0, dl_json_text(item, "value", ""));
    }
    out->model = (uint32_t)model;
}

struct op_device_slice *op_device_slice_read(const cJSON *object)
{
    const cJSON *spec = dl_json_member(object, "spec"), *devices = dl_json_member(spec, "devices"), *device;
    struct op_device_slice *slice =
        calloc(1, sizeof *slice + (size_t)cJSON_GetArraySize(devices) * sizeof *slice->devices);
    if (slice == NULL) {
        return NULL;
    }
    snprintf(slice->node, sizeof slice->node, "%s", dl_json_text(spec, "nodeName", ""));
    cJSON_ArrayForEach(device, devices)
    {
        if (!is_tainted(device)) {
            read_device(device, dl_json_text(spec, "driver", ""),
                        dl_json_text(dl_json_member(spec, "pool"), "name", ""), &slice->devices[slice->count++]);
        }
    }
    return slice;
}

struct op_device_class *op_device_class_read(const cJSON *object)
{
    const cJSON *spec = dl_json_member(object, "spec");
    struct op_device_class *class = calloc(1, sizeof *class);
    if (class != NULL) {
        op_filter_add(&class->filter, dl_json_member(spec, "selectors"));
        snprintf(class->resource, sizeof class->resource, "%s", dl_json_text(spec, "extendedResourceName", ""));
    }
    return class;
}

/* --- claims --- */

static void add_request(const cJSON *from, bool is_alternative, struct op_device_request *requests, uint32_t *count)
{
    if (*count == OP_CLAIM_REQUESTS_MAX || dl_json_bool(from, "adminAccess", false)) {
        return;
    }
    struct op_device_request *request = &requests[(*count)++];
    *request = (struct op_device_request){
        .need = {.count = dl_json_is(from, "allocationMode", "All") ? 0 : dl_json_u32(from, "count", 1),
                 .is_alternative = is_alternative}};
    snprintf(request->class_name, sizeof request->class_name, "%s", dl_json_text(from, "deviceClassName", ""));
    op_filter_add(&request->need.filter, dl_json_member(from, "selectors"));
}

static uint32_t read_requests(const cJSON *object, struct op_device_request requests[OP_CLAIM_REQUESTS_MAX])
{
    const cJSON *request, *choice;
    uint32_t count = 0;
    cJSON_ArrayForEach(request, dl_json_member(dl_json_member(dl_json_member(object, "spec"), "devices"), "requests"))
    {
        const cJSON *choices = dl_json_member(request, "firstAvailable");
        if (choices == NULL) {
            add_request(dl_json_member(request, "exactly"), false, requests, &count);
        }
        cJSON_ArrayForEach(choice, choices)
        {
            add_request(choice, choice != choices->child, requests, &count);
        }
    }
    return count;
}

struct op_device_claim *op_device_claim_read(const cJSON *object)
{
    struct op_device_request requests[OP_CLAIM_REQUESTS_MAX];
    const cJSON *status = dl_json_member(object, "status"), *allocation = dl_json_member(status, "allocation");
    const cJSON *results = dl_json_member(dl_json_member(allocation, "devices"), "results"), *result;
    const cJSON *users = dl_json_member(status, "reservedFor");
    uint32_t request_count = allocation == NULL ? read_requests(object, requests) : 0;
    size_t ids_bytes = (size_t)cJSON_GetArraySize(results) * sizeof(uint64_t);
    struct op_device_claim *claim = calloc(1, sizeof *claim + ids_bytes + request_count * sizeof *requests);
    if (claim == NULL) {
        return NULL;
    }
    *claim = (struct op_device_claim){.is_allocated = allocation != NULL,
                                      .is_reserved = cJSON_GetArraySize(users) > 0,
                                      .request_count = request_count,
                                      .devices = (void *)(claim + 1),
                                      .requests = (void *)((char *)(claim + 1) + ids_bytes)};
    memcpy(claim->requests, requests, request_count * sizeof *requests);
    if (cJSON_GetArraySize(users) == 1) {
        snprintf(claim->pod, sizeof claim->pod, "%s", dl_json_text(users->child, "uid", ""));
    }
    cJSON_ArrayForEach(result, results)
    {
        if (!dl_json_bool(result, "adminAccess", false) && dl_json_member(result, "shareID") == NULL) {
            claim->gpu_count += strncmp(dl_json_text(result, "driver", ""), "gpu.", strlen("gpu.")) == 0;
            claim->devices[claim->device_count++] =
                id_of(dl_json_text(result, "driver", ""), dl_json_text(result, "pool", ""),
                      dl_json_text(result, "device", ""));
        }
    }
    return claim;
}
