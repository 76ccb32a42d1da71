/* Reads the digest of a pod's image, and keeps a job's pins (see image.h). */
#include "operator/reconcile/image.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"

#define ALGORITHM "sha256:"
#define DOCKER_HUB "docker.io/"

static const char *const origin_names[] = {"unknown", "node", "platform", "registry", NULL};

static bool is_digest(const char *text)
{
    return strlen(text) == OP_DIGEST_MAX - 1 && strncmp(text, ALGORITHM, strlen(ALGORITHM)) == 0 &&
           strspn(text + strlen(ALGORITHM), "0123456789abcdef") == OP_DIGEST_MAX - sizeof ALGORITHM;
}

static size_t repository_length(const char *reference)
{
    size_t length = strcspn(reference, "@");
    const char *slash = memrchr(reference, '/', length), *name = slash != NULL ? slash : reference;
    return (size_t)(name - reference) + strcspn(name, ":@");
}

/* A runtime completes a short name, as in docker.io/library/python. It reports an imported image without a repository,
 * or with one that it has made up. */
static bool is_from(const char *id, const char *reference)
{
    const char *hub = strstr(reference, DOCKER_HUB);
    reference = hub != NULL ? hub + strlen(DOCKER_HUB) : reference;
    size_t whole = strcspn(id, "@"), named = repository_length(reference);
    return id[whole] == '@' && named > 0 && named <= whole && strncmp(id + whole - named, reference, named) == 0 &&
           (named == whole || id[whole - named - 1] == '/');
}

struct op_image op_image_read(const cJSON *container, const cJSON *status)
{
    const char *id = dl_json_text(status, "imageID", ""), *reference = dl_json_text(container, "image", "");
    const char *digest = strstr(strchr(reference, '@') != NULL && id[0] != 0 ? reference : id, ALGORITHM);
    struct op_image image = {.origin = OP_IMAGE_UNKNOWN};
    if (digest == NULL || !is_digest(digest)) {
        return image;
    }
    memcpy(image.digest, digest, sizeof image.digest);
    if (!is_from(id, reference) || strcmp(dl_json_text(container, "imagePullPolicy", ""), "Never") == 0) {
        image.origin = OP_IMAGE_ON_NODE;
    } else {
        bool is_cri_o = strncmp(dl_json_text(status, "containerID", ""), "cri-o:", strlen("cri-o:")) == 0;
        image.origin = is_cri_o ? OP_IMAGE_PLATFORM : OP_IMAGE_REGISTRY;
    }
    return image;
}

const struct op_pin *op_pins_find(const struct op_pins *pins, uint64_t template)
{
    for (uint32_t i = 0; i < pins->count; i++) {
        if (pins->items[i].template == template) {
            return &pins->items[i];
        }
    }
    return NULL;
}

void op_pins_add(struct op_pins *pins, struct op_pin pin)
{
    const struct op_pin *known = op_pins_find(pins, pin.template);
    if (known == NULL && pin.template != 0 && pin.image.origin != OP_IMAGE_UNKNOWN && pins->count < OP_PINS_MAX) {
        pins->items[pins->count++] = pin;
    } else if (known != NULL && known->image.origin == OP_IMAGE_ON_NODE &&
               strcmp(known->image.digest, pin.image.digest) == 0) {
        pins->items[known - pins->items].image = pin.image; /* The first node had pulled it under another name. */
    }
}

void op_pins_keep(struct op_pins *pins, const uint64_t *templates, uint32_t count)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < pins->count; i++) {
        bool stays = false;
        for (uint32_t k = 0; k < count; k++) {
            stays = stays || templates[k] == pins->items[i].template;
        }
        if (stays) {
            pins->items[kept++] = pins->items[i];
        }
    }
    pins->count = kept;
}

/* clang-format off */
#define DL_RECORD struct op_pin
static const struct dl_record_field pin_record = DL_TABLE(
    DL_VALUE("digest", image.digest), DL_TYPED("origin", image.origin, ENUM, .names = origin_names),
    DL_VALUE("architecture", architecture));
#undef DL_RECORD
/* clang-format on */

/* JSON's numbers do not hold 64 bits. */
static void put_hash(struct dl_json_out *out, const char *key, uint64_t hash)
{
    char text[24];
    snprintf(text, sizeof text, "%016" PRIx64, hash);
    dl_json_put_text(out, key, text);
}

void op_pins_save(const struct op_pins *pins, struct dl_json_out *out)
{
    if (pins->count == 0) {
        return;
    }
    dl_json_array_begin(out, "images");
    for (uint32_t i = 0; i < pins->count; i++) {
        dl_json_object_begin(out, NULL);
        put_hash(out, "template", pins->items[i].template);
        put_hash(out, "edit", pins->items[i].edit);
        dl_record_put(&pin_record, &pins->items[i], DL_FORM_JOB, out);
        dl_json_object_end(out);
    }
    dl_json_array_end(out);
}

void op_pins_restore(struct op_pins *pins, const cJSON *saved)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, dl_json_member(saved, "images"))
    {
        struct op_pin pin = {.template = strtoull(dl_json_text(item, "template", ""), NULL, 16),
                             .edit = strtoull(dl_json_text(item, "edit", ""), NULL, 16)};
        dl_record_parse(&pin_record, item, &pin);
        if (is_digest(pin.image.digest)) {
            op_pins_add(pins, pin);
        }
    }
}
