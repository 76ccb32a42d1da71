/* Follows the cluster's devices of Dynamic Resource Allocation (DRA), and the pods of any team that wait for some.
 *
 * A cluster without a DeviceClass costs only the watches on classes and templates. The others begin with the first
 * class. They need the cluster role of `rbac.nodes`, without which the operator knows only the templates.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_DEVICES_H
#define OP_CONTROLLER_DEVICES_H

#include "operator/controller/context.h"
#include "operator/kube/reflector.h"
#include "operator/reconcile/devices.h"
#include "operator/render/gpus.h"

struct op_devices {
    /* By name, or by "namespace/name". free() releases each value. */
    struct op_map classes, slices, claims;
    struct op_map nodes;            /* JSON texts with a Node's name, labels, spec and allocatable resources. */
    cJSON *class_specs, *templates; /* As in op_device_catalog; the latter by namespace. */
    struct op_reflector_options waiting_pods;
    struct op_reflector *reflectors[OP_SPACES_MAX + 5];
    uint32_t reflector_count, first_of_inventory; /* The latter is 0 until those watches begin. */
};

DL_MUST_CHECK enum dl_rc op_devices_start(struct op_controller *c, struct op_reflector_options waiting_pods,
                                          struct dl_err *err);
void op_devices_release(struct op_controller *c);
/* Whether all of the maps above are complete, so that the operator can give way for DRA devices. */
bool op_devices_are_known(const struct op_controller *c);
struct op_device_catalog op_devices_catalog(const struct op_controller *c, const char *namespace);

#endif
