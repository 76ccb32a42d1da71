/* Pins each template of a job to the image that has trained with it (reconcile/image.h).
 *
 * An edit gives a new template, which starts from the tag. A suspension and the job's end release the pins of the
 * current templates. A proven template keeps its pin while an edit is on trial.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_IMAGES_H
#define OP_CONTROLLER_IMAGES_H

#include "operator/controller/turn.h"

/* Call for each pod before the plan, with what the syncers say of its learner. */
void op_images_observe(const struct turn *t, const struct op_pod *pod, const struct op_instance *instance);
/* Whether the pod was created before its template was pinned, and runs another image. */
bool op_images_differs(const struct turn *t, const struct op_pod *pod);
/* Call after the plan, and before its pods are created. */
void op_images_follow(const struct turn *t);
/* Returns the image for new pods of this template, or NULL if they take what the tag means. */
const struct op_image *op_images_find(const struct turn *t, uint64_t template);

#endif
