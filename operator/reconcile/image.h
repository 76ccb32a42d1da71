/* op_image: the image that a pod runs, and the images to which a job's templates are pinned.
 *
 * A tag can move, and nodes can hold different images under one tag. So a template is pinned to the image with which
 * its first learner has trained, and its later pods name that image by its digest.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_IMAGE_H
#define OP_RECONCILE_IMAGE_H

#include "common/spec/spec.h"
#include "common/text/record.h"

#define OP_DIGEST_MAX sizeof "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
#define OP_ARCHITECTURE_MAX 16
#define OP_PINS_MAX (2 * DL_SPEC_POOLS_MAX) /* Each pool's current template and its proven one. */

enum op_image_origin {
    OP_IMAGE_UNKNOWN,
    OP_IMAGE_ON_NODE,  /* It was imported, so no registry knows its digest. */
    OP_IMAGE_PLATFORM, /* CRI-O has pulled it, and may report the digest of one architecture's manifest. */
    OP_IMAGE_REGISTRY, /* The digest is that of the tag, for all architectures. */
};

struct op_image {
    enum op_image_origin origin;
    char digest[OP_DIGEST_MAX];
};

/* `container` is from a pod's spec, and `status` is its entry in containerStatuses. Either may be NULL. */
struct op_image op_image_read(const cJSON *container, const cJSON *status);

struct op_pin {
    uint64_t template; /* As in op_wanted_pool. */
    uint64_t edit;     /* As in op_wanted, when the image first trained. */
    struct op_image image;
    char architecture[OP_ARCHITECTURE_MAX]; /* That learner's; "": unknown. */
};

struct op_pins {
    struct op_pin items[OP_PINS_MAX];
    uint32_t count;
};

const struct op_pin *op_pins_find(const struct op_pins *pins, uint64_t template);
/* A template keeps its first digest. */
void op_pins_add(struct op_pins *pins, struct op_pin pin);
/* Removes the pins of all other templates. */
void op_pins_keep(struct op_pins *pins, const uint64_t *templates, uint32_t count);
void op_pins_save(const struct op_pins *pins, struct dl_json_out *out);
void op_pins_restore(struct op_pins *pins, const cJSON *saved);

#endif
