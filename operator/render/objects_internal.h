/* Builds JSON trees for the sources that render a job's objects. Every function passes over a NULL parent, so that
 * only the root has to be checked for lack of memory. */
#ifndef OP_RENDER_OBJECTS_INTERNAL_H
#define OP_RENDER_OBJECTS_INTERNAL_H

#include <cjson/cJSON.h>

#include "operator/render/objects.h"

#define USER_ID 65532 /* The unprivileged user that the images run as. */
#define JOB_FOLDER "/etc/diloco/job"
#define TOKEN_FOLDER "/etc/diloco/token"
#define JOB_FILE "/etc/diloco/job/job.json"
#define TOKEN_FILE "/etc/diloco/token/token"
#define BUCKET_VOLUME "diloco-bucket"
#define BUCKET_FOLDER "/etc/diloco/bucket"
#define STATE_FOLDER "/var/lib/diloco"
#define OP_TRAINED_KEY "trained" /* In the ConfigMap, once an empty volume means that state was lost. */

/* Returns the object at `key` of `parent`, and makes it when it is missing or no object. */
cJSON *op_tree_object(cJSON *parent, const char *key);
cJSON *op_tree_array(cJSON *parent, const char *key);
/* Sets a member and replaces what was there. */
void op_tree_set(cJSON *parent, const char *key, cJSON *value);
void op_tree_text(cJSON *parent, const char *key, const char *value);
void op_tree_number(cJSON *parent, const char *key, double value);
void op_tree_digits(cJSON *parent, const char *key, uint64_t value); /* As text, for a label or an annotation. */
void op_tree_bool(cJSON *parent, const char *key, bool value);
/* Sets a member only where the template has none. */
void op_tree_text_if_missing(cJSON *parent, const char *key, const char *value);
void op_tree_number_if_missing(cJSON *parent, const char *key, double value);
void op_tree_bool_if_missing(cJSON *parent, const char *key, bool value);
cJSON *op_tree_append(cJSON *array); /* A new object at the end. */
/* Returns the object in `array` whose "name" is `name`, or NULL. */
cJSON *op_tree_named(const cJSON *array, const char *name);

/* Writes the labels that every object has; `component` is "learner", "syncer", "evaluator" or "job". */
void op_render_labels(const struct op_render *render, cJSON *labels, const char *component);
void op_render_claim(const struct op_render *render, cJSON *spec); /* The spec of a claim for weights. */
void op_render_owner(const struct op_render *render, cJSON *metadata);

/* Returns the pod's container of that name. One that is missing is added as the first. */
cJSON *op_render_container(cJSON *spec, const char *name);
/* These set only what the template omits. */
void op_render_secure_container(cJSON *container, bool is_own_image);
void op_render_secure_pod(const struct op_render *render, cJSON *spec, bool is_own_image);
/* Adds a comma-separated list of names, which may be NULL, to the pod's imagePullSecrets. */
void op_render_pull_secrets(cJSON *spec, const char *names);

/* Whether a pool's template, which may be NULL, brings its own trainer. */
bool op_template_is_custom(const char *template_json);

/* Gives a container a variable unless the template has set it: `value`, or what stands at `field` of the pod. */
void op_render_variable(cJSON *container, const char *name, const char *value, const char *field);

/* Completes the pod of a learner that has several: how they find each other and where they are placed. `root` is the
 * whole pod. */
void op_render_gang(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                    cJSON *root, cJSON *container);
/* Writes the variables by which the pod finds the others, as NAME=VALUE words. */
void op_render_rendezvous(const struct op_render *render, const struct op_pod_id *pod, char *out, size_t size);
bool op_render_needs_agent(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                           const cJSON *spec, const cJSON *container);
/* Puts the agent in front of the container's command, if it has one. */
void op_render_agent(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                     cJSON *root, cJSON *container);
/* Turns a learner's pod into one that holds the same resources and does not train. */
void op_render_spare(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                     cJSON *root, cJSON *container);

/* Tells the scheduler which group a learner's pod belongs to. */
void op_render_membership(const struct op_render *render, const struct op_pod_id *pod, const struct dl_pool_spec *pool,
                          cJSON *root);
/* Submits a learner's pod to its pool's Kueue or Volcano queue. */
void op_render_queue(const struct dl_pool_spec *pool, cJSON *root);

/* Returns the pod's volume of that name, and adds it if it is missing. */
cJSON *op_render_volume(cJSON *spec, const char *name);
void op_render_drop_hooks(cJSON *container); /* Probes and lifecycle hooks, which belong to the trainer. */
/* Mounts a volume and returns the mount. NULL: the template already mounts something at `path`. */
cJSON *op_render_mount(cJSON *container, const char *volume, const char *path, bool read_only);

/* objects_storage.c. `policy` is the spec of a NetworkPolicy. */
void op_render_bucket_secret(const struct op_render *render, cJSON *container);
void op_render_syncer_storage(const struct op_render *render, cJSON *spec, cJSON *container);
void op_render_storage_rules(const struct op_render *render, cJSON *policy);
void op_render_export_policy(const struct op_render *render, cJSON *policy);
/* Removes a policy's egress rules, so that those of the namespace decide. */
void op_render_ingress_only(cJSON *policy);

/* objects_volumes.c */
/* Sets `fsGroup`, and keeps it off the volumes that nobody writes to. Call when the pod has all its mounts. */
void op_render_volume_group(const struct op_render *render, cJSON *spec);

/* objects_set.c */
/* Completes a StatefulSet whose pod template is rendered. `claim` is the spec of its claim template. */
void op_render_set_update(const struct op_syncer_set *set, cJSON *root, cJSON *claim);

/* objects_expose.c */
void op_render_public_service(const struct op_render *render, cJSON *root);
void op_render_ingress(const struct op_render *render, cJSON *root);
void op_render_route(const struct op_render *render, cJSON *root);

/* objects_image.c */
/* Gives the container `image` unless it has one. The chart's pull policy applies only to that image. */
void op_render_image(const struct op_render *render, cJSON *container, const char *image);
/* For a container with the user's image: applies `render->image`, or prepares the pod for op_render_image_note. */
void op_render_pinned_image(const struct op_render *render, enum op_kind kind, uint32_t pool, cJSON *root,
                            cJSON *container);

/* objects_package.c */
/* Returns the pod's init container OP_PACKAGE_CONTAINER, or NULL. */
cJSON *op_render_package_container(const cJSON *spec);
/* Completes that container, if there is one, and mounts the package in `learner`. */
void op_render_package(const struct op_render *render, cJSON *spec, cJSON *learner);
/* Gives an init container of ours the learner's CPU and memory. */
void op_render_init_resources(const cJSON *learner, cJSON *init);

/* objects_trainer.c */
/* Adds the requests and tolerations that a trainer needs for its accelerators, and hides those that it has not asked
 * for. */
void op_render_trainer_resources(const struct op_render *render, cJSON *spec, cJSON *container);
/* Adds what PyTorch expects of its container. */
void op_render_trainer(const struct op_render *render, cJSON *spec, cJSON *container);
/* Moves the container's first `template_count` variables, which came from the template, behind ours. */
void op_render_order_variables(cJSON *container, int template_count);

/* objects_placement.c */
/* `seconds` 0: without a time limit. A template's own toleration of `key` wins. */
void op_render_toleration(cJSON *spec, const char *key, const char *effect, double seconds);
/* Lets a pod onto the spot nodes that its template selects, or onto any if it scavenges. */
void op_render_spot_tolerations(cJSON *spec, bool is_scavenging);
void op_render_syncer_placement(const struct op_render *render, cJSON *spec);
/* Prefers the job's zone, since clouds bill traffic between zones. Call before other preferences are added. */
void op_render_zone(const struct op_render *render, cJSON *spec);
void op_render_learner_placement(const struct op_render *render, const struct op_pod_id *pod,
                                 const struct dl_pool_spec *pool, cJSON *root);
void op_render_evaluator_placement(const struct op_render *render, cJSON *root); /* For an evaluator script. */
void op_render_low_priority(const struct op_render *render, cJSON *spec); /* Unless the template names a class. */

/* Renders the pod template of the syncers' StatefulSet. */
DL_MUST_CHECK enum dl_rc op_render_syncer_template(const struct op_render *render, cJSON *into, struct dl_err *err);

/* Mounts the output claim, which all jobs of this name share. */
void op_render_output(const char *job, cJSON *spec, cJSON *container, bool is_read_only);

/* objects_evaluator.c */
void op_render_built_in_evaluator(const struct op_render *render, cJSON *spec);
void op_render_script_evaluator(const struct op_render *render, cJSON *root);
DL_MUST_CHECK enum dl_rc op_render_check_evaluator(const struct dl_spec *spec, struct dl_err *err);

#endif
