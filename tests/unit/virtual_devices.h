/* Turns the GPUs of virtual_jobs.h into DRA devices that serve nvidia.com/gpu. The scheduler preempts none for them.
 *
 * The other teams' jobs become pods, each tied to the node that it would have without DRA. */
#ifndef DL_TESTS_UNIT_VIRTUAL_DEVICES_H
#define DL_TESTS_UNIT_VIRTUAL_DEVICES_H

#include "tests/unit/virtual_jobs.h"

static struct devices {
    struct use { /* What the pod with the same index has. */
        int pod_id, node;
        unsigned gpus; /* A bit for each. */
        int ends;      /* Another team's pod: the second of its end. */
    } uses[OBJECTS_MAX];
    unsigned taken[SHARED_NODES];
    int team_pods, longest_wait;
    int created[OBJECTS_MAX];
} devices;

/* `more` goes into the pod's spec, with its comma. `node` may be NO_NODE. */
static inline struct object *add_team_pod(int gpus, int node, int seconds, const char *more)
{
    char name[24];
    snprintf(name, sizeof name, "theirs-%d", ++devices.team_pods);
    cJSON *json = json_of("{'spec':{%s'containers':[{'resources':{'limits':{'nvidia.com/gpu':'%d'}}}]}}", more, gpus);
    if (node != NO_NODE) {
        op_tree_digits(op_tree_object(op_tree_object(json, "spec"), "nodeSelector"), "node", (uint64_t)node);
    }
    struct object *pod = create(&op_res_pods, name, json);
    devices.uses[pod - api.objects].ends = shared.second + seconds;
    devices.created[pod - api.objects] = shared.second;
    return pod;
}

static void allocate(const struct pod *pod, struct use *use)
{
    char name[24];
    cJSON *claim = json_of("{'status':{'reservedFor':[{'uid':'u%d'}]}}", pod->id);
    cJSON *allocation = op_tree_object(op_tree_object(claim, "status"), "allocation");
    *use = (struct use){.pod_id = pod->id, .node = pod->node, .ends = use->ends};
    for (int gpu = 0, left = pod->gpus; left > 0; gpu++) {
        if ((devices.taken[pod->node] >> gpu & 1) == 0) {
            cJSON_AddItemToArray(op_tree_array(op_tree_object(allocation, "devices"), "results"),
                                 json_of("{'driver':'gpu','pool':'n%d','device':'g%d'}", pod->node, gpu));
            use->gpus |= 1u << gpu;
            left--;
        }
    }
    devices.taken[pod->node] |= use->gpus;
    snprintf(name, sizeof name, "claim-%d", pod->id);
    create(&op_res_resource_claims, name, claim);
}

static void run_devices(void)
{
    for (int i = 0; i < api.object_count; i++) {
        struct use *use = &devices.uses[i];
        if (use->ends != 0 && shared.second >= use->ends) {
            use->ends = 0;
            erase(&api.objects[i]);
        }
        if (use->pod_id != 0 && (!is_there(&cluster.pods[i]) || cluster.pods[i].id != use->pod_id)) {
            char name[24];
            snprintf(name, sizeof name, "claim-%d", use->pod_id);
            erase(find(&op_res_resource_claims, name));
            devices.taken[use->node] &= ~use->gpus;
            use->pod_id = 0;
        }
    }
    EACH_POD(it)
    {
        struct use *use = &devices.uses[it - cluster.pods];
        if (use->ends != 0 && use->pod_id == 0) {
            devices.longest_wait = DL_MAX(devices.longest_wait, shared.second - devices.created[it - cluster.pods]);
        }
        if (it->node != NO_NODE && it->gpus > 0 && use->pod_id == 0) {
            allocate(it, use);
        }
    }
    for (struct team_job *job = shared.jobs; job < shared.jobs + shared.job_count; job++) {
        for (int node = 0; node < SHARED_NODES && !job->has_pods; node++) {
            if ((job->on >> node & 1) != 0) {
                add_team_pod(job->gpus, node, job->ends - shared.second, "");
            }
        }
        job->has_pods = job->on != 0;
    }
}

/* Call after begin_cluster. */
static inline void begin_devices(void)
{
    devices = (struct devices){};
    cluster.run_devices = run_devices;
    create(&op_res_device_classes, "gpu.nvidia.com", json_of("{'spec':{'extendedResourceName':'nvidia.com/gpu'}}"));
    for (int node = 0; node < SHARED_NODES; node++) {
        char name[] = {'n', (char)('0' + node), 0};
        cJSON *slice = json_of("{'spec':{'driver':'gpu','nodeName':'%s','pool':{'name':'%s'}}}", name, name);
        for (int gpu = 0; gpu < NODE_GPUS; gpu++) {
            cJSON_AddItemToArray(op_tree_array(op_tree_object(slice, "spec"), "devices"),
                                 json_of("{'name':'g%d'}", gpu));
        }
        create(&op_res_resource_slices, name, slice);
        PATCH_WITH(find(&op_res_nodes, name),
                   "{'metadata':{'labels':{'node':'%d'}},'status':{'allocatable':{'cpu':'96','memory':'1Ti'}}}", node);
    }
}

#endif
