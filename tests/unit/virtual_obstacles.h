/* What keeps learners from training on the nodes of virtual_cloud.h or virtual_shared.h, as Kubernetes reports it. */
#ifndef DL_TESTS_UNIT_VIRTUAL_OBSTACLES_H
#define DL_TESTS_UNIT_VIRTUAL_OBSTACLES_H

#include "tests/unit/virtual_cloud.h"

enum obstacle_kind { NO_OBSTACLE, IMAGE, SECRET, MOUNT, ATTACH, INIT, CRASH, EXIT, HANG, OBSTACLE_KINDS };
static const struct {
    const char *name, *cause; /* The job's status should have the cause. */
} obstacle_kinds[OBSTACLE_KINDS] = {
    [NO_OBSTACLE] = {"none", ""},
    [IMAGE] = {"image", "ImagePullBackOff"},
    [SECRET] = {"secret", "secret not found"},
    [MOUNT] = {"mount", "FailedMount"},
    [ATTACH] = {"attach", "Multi-Attach"},
    [INIT] = {"init", "init container fetch"},
    [CRASH] = {"crash", "ImportError"},
    [EXIT] = {"exit", "without joining"},
    [HANG] = {"hang", "without joining"},
};

static struct obstacle {
    enum obstacle_kind kind;
    int node, rank; /* It is only there, and only for those pods of a learner; NONE: for all. */
} obstacle;

static bool is_obstructed(const struct process *it)
{
    return obstacle.kind != NO_OBSTACLE && (obstacle.node == NONE || obstacle.node == it->node) &&
           (obstacle.rank == NONE || obstacle.rank == strtol(label_of(it->pod, OP_LABEL_RANK), NULL, 10));
}

static bool is_restarted_in_place(const struct process *it)
{
    return strcmp(text_at(it->pod->json, "spec", "restartPolicy"), "Never") != 0;
}

static void finish_pod(struct process *it, int code, const char *last_word)
{
    end_process(it, last_word);
    it->is_done = it->is_reported = true;
    PATCH_WITH(
        it->pod,
        "{'status':{'phase':'%s','containerStatuses':[{'state':{'terminated':{'exitCode':%d,'message':'%s'}}}]}}",
        code == 0 ? "Succeeded" : "Failed", code, last_word);
}

static void fail_init_container(struct process *it)
{
    PATCH_WITH(it->pod,
               "{'status':{'phase':'%s','containerStatuses':[{'state':{'waiting':{'reason':'PodInitializing'}}}],"
               "'initContainerStatuses':[{'name':'fetch','restartCount':%d,'state':{'terminated':{'exitCode':1}}}]}}",
               is_restarted_in_place(it) ? "Pending" : "Failed", it->age / 30);
    it->is_done = !is_restarted_in_place(it);
}

/* The attach/detach controller reports a volume that another node has only once. */
static void hold_container(struct process *it)
{
    bool is_first = it->pause < FOR_GOOD / 2;
    it->pause = FOR_GOOD;
    if (is_first && obstacle.kind <= SECRET) {
        PATCH_WITH(it->pod, "{'status':{'containerStatuses':[{'state':{'waiting':{'reason':'%s','message':'%s'}}}]}}",
                   obstacle.kind == IMAGE ? "ImagePullBackOff" : "CreateContainerConfigError",
                   obstacle.kind == IMAGE ? "Back-off pulling image" : "secret not found");
    } else if (obstacle.kind == MOUNT && it->age % 120 == 2) {
        record_event(it->pod, "kubelet", "Warning", "FailedMount", "MountVolume.SetUp failed");
    } else if (obstacle.kind == ATTACH && it->age == 2) {
        record_event(it->pod, "attachdetach-controller", "Warning", "FailedAttachVolume", "Multi-Attach error");
    } else if (obstacle.kind == INIT && it->age % 30 == 2) {
        fail_init_container(it);
    }
}

/* The other pods of a learner wait for the one that is obstructed. */
static bool waits_for_others(const struct process *own)
{
    return obstacle.kind != NO_OBSTACLE && obstacle.rank != NONE && !is_obstructed(own);
}

/* Call every second, after the nodes have run. */
static void run_obstacles(void)
{
    EACH_PROCESS(it)
    {
        if (pod_of(it) == NULL || it->is_done || group_of(it->pod)[0] == 0 || !has_role(it->pod, "learner")) {
            continue;
        }
        bool is_here = is_obstructed(it);
        it->is_spare = (is_here && obstacle.kind >= CRASH) || waits_for_others(it); /* It does not join. */
        if (!is_here) {
            it->pause = DL_MIN(it->pause, 10);
        } else if (obstacle.kind < CRASH && !it->is_up) {
            hold_container(it);
        } else if (it->is_up && it->age >= 20 && obstacle.kind == CRASH && is_restarted_in_place(it)) {
            end_process(it, "ImportError");
        } else if (it->is_up && it->age >= 20 && (obstacle.kind == CRASH || obstacle.kind == EXIT)) {
            finish_pod(it, obstacle.kind == CRASH, obstacle.kind == CRASH ? "ImportError" : "");
        }
    }
}

static inline void run_obstructed_cloud(void)
{
    run_cloud();
    run_obstacles();
}

#endif
