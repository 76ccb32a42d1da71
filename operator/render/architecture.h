/* op_architecture: keeps pods that run our images on nodes whose CPU those images were built for.
 *
 * Pure. `spec` is a pod's spec, and architectures have the names of the label kubernetes.io/arch. */
#ifndef OP_RENDER_ARCHITECTURE_H
#define OP_RENDER_ARCHITECTURE_H

#include <cjson/cJSON.h>

#include "operator/render/objects.h"

/* The release build sets this in the operator's image. It becomes op_object_options.architectures. */
#define OP_ENV_ARCHITECTURES "DILOCO_IMAGE_ARCHITECTURES"
#define OP_ANNOTATION_ARCHITECTURE "diloco.dev/architecture" /* On the output claim, for the pod that reads it. */

/* Whether the pod's node selector and required affinity admit one of the comma-separated `names`. */
bool op_architecture_is_allowed(const cJSON *spec, const char *names);

/* Whether the pod names an architecture that our images may lack, even as an alternative or a preference. */
bool op_architecture_may_lack_images(const struct op_object_options *options, const cJSON *spec);

/* Returns the architecture of our images if they are known to have only one, and otherwise NULL. */
const char *op_architecture_only(const struct op_object_options *options);

/* Adds a node selector, unless `name` is NULL or the pod has its own. */
void op_architecture_select(cJSON *spec, const char *name);

/* Restricts a complete pod to the architecture of our images, if it runs one of them. DL_EINVAL: its template, which is
 * at `where` in the job, rules all their architectures out. */
DL_MUST_CHECK enum dl_rc op_architecture_constrain(const struct op_object_options *options, cJSON *spec,
                                                   const char *where, struct dl_err *err);

#endif
