/* What the sources of one turn (turn.c, pods.c) share. A turn is one look at one job, and nothing of it stays. */
#ifndef OP_CONTROLLER_TURN_H
#define OP_CONTROLLER_TURN_H

#include "operator/controller/internal.h"

struct turn {
    struct op_controller *c;
    struct op_job *job;
    struct op_bucket *bucket; /* NULL: no pods. */
    struct op_bucket *spares; /* NULL: no spare pods. */
    int64_t now_ns, wall_ns;
    struct op_wanted wanted; /* The job's, restricted by its invitation and by remote learners. */
    struct op_plan plan;
    struct dl_spec *spec; /* Parsed only when something has to be rendered; NULL until then. */
    struct op_problem problem;
    enum op_risk risk;
    struct op_problem failover; /* What a failover is waiting for. */
    bool is_failover_underway;  /* That is no obstacle. */
    bool is_exporting;
    bool has_other_key; /* The job's secret was derived from a signing key that the operator no longer has. */
};

/* Parses and sizes the job's spec, once in a turn. False: it cannot be parsed, and the job's status says why. */
bool op_turn_parse(struct turn *t);

/* syncers.c */
/* Looks up the job's StatefulSet for this turn. */
void op_turn_find_set(struct turn *t);
/* Expands claims, sizes the syncers for the model, and replaces syncers that are on nodes which are shut
 * down, or cannot start from an outdated template. */
void op_turn_maintain_syncers(struct turn *t);
/* Sets `t->problem` if a syncer is down because of its node or its size. */
void op_turn_find_syncer_problem(struct turn *t);
/* Force-deletes a syncer or an export pod if its node is shut down. */
void op_turn_free_stranded(struct turn *t, struct op_held_pod *held);
/* Sets `t->problem` and returns true if such a pod is on a node that does not respond. */
bool op_turn_note_stranded(struct turn *t, const struct op_held_pod *held);

/* failover.c */
/* Sets `t->risk`. Call before the job is planned. */
void op_turn_assess_risk(struct turn *t);
/* Plans the syncers' failover into `t->failover`, and carries that out. */
void op_turn_fail_over(struct turn *t);

/* admission.c */
/* Looks for the cause while the job's `syncers` pods are fewer than planned. */
void op_turn_check_admission(struct turn *t, uint32_t syncers);

/* expose.c */
#define OP_URL_MAX (DL_SPEC_TEXT_MAX + 16)
/* Whether the job needs this object to be reachable from outside. */
bool op_turn_exposes(const struct turn *t, enum op_owned owned);
/* Deletes such an object if it exists. */
void op_turn_unexpose(struct turn *t, enum op_owned owned);
/* Reads the status of the job's HTTPRoute now and then. */
void op_turn_check_route(struct turn *t);
/* False: the job has no public address. Sets `t->problem` while a load balancer is pending, or a Gateway
 * rejects the route. */
bool op_turn_write_url(struct turn *t, char out[OP_URL_MAX]);

/* export.c */
/* Advances the export to the output claim and the bucket. Returns true once it has succeeded, or has found
 * the volumes of an untrained job empty. */
bool op_turn_export(struct turn *t);
void op_turn_remove_export(struct turn *t);
/* Holds a job that the planner has ended as Succeeded or Stopped in Finishing until its weights are exported. */
void op_turn_export_before_end(struct turn *t);

/* spares.c */
/* Adds the spare pods that are ready to the room of their learners. */
void op_turn_add_spares(const struct turn *t, struct op_instance *instances, uint32_t count);
/* Whether deleted spares still hold the nodes and quota that a learner's next pods need. */
bool op_turn_awaits_spares(const struct turn *t);
/* Records the nodes of an elastic learner whose pods are about to be deleted. */
void op_turn_keep_nodes(struct turn *t, const struct op_change *change);
/* The node that this pod should prefer, borrowed until the job's next turn; NULL: none. */
const char *op_turn_kept_node(const struct turn *t, const struct op_pod_id *pod);
/* Creates and deletes spare pods as the plan says. */
void op_turn_keep_spares(struct turn *t);

/* pods.c */
/* What a worker's pod is rendered from. The spec must be parsed. The result points into `avoided`. */
struct op_render op_turn_worker_render(const struct turn *t, bool avoids_nodes,
                                       const char *avoided[OP_SUSPECT_NODES_MAX]);
void op_turn_carry_out(struct turn *t);
/* Writes how a pod ended, with its exit code and its last words. */
void op_turn_write_end(const struct op_held_pod *held, char *out, size_t size);

#endif
