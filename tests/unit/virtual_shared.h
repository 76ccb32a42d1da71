/* A fixed GPU cluster for virtual_cluster.h, which other teams share. A pod asks for it with IN_GROUP("shared").
 *
 * The other teams' jobs arrive at random, more by day than by night, and are placed as if our pods were not there. So
 * every contender is offered the same GPUs. Our pods go to the emptiest node, and the youngest is preempted first. */
#ifndef DL_TESTS_UNIT_VIRTUAL_SHARED_H
#define DL_TESTS_UNIT_VIRTUAL_SHARED_H

#include <math.h>

#include "tests/unit/virtual_cloud.h"

#define SHARED_NODES 8
#define NODE_GPUS 8
#define DAY_SECONDS 86400
#define TEAM_JOBS_MAX 4096
#define TEAM_MEDIAN_SECONDS 2700.0 /* Their durations are log-normal, with a sigma of 1. */

struct team_job {
    int gpus, nodes, seconds; /* `gpus` on each node. */
    int ends;                 /* 0: it waits. */
    unsigned on;              /* A bit for each of its nodes. */
};

static struct shared {
    struct dl_rng rng;
    double load; /* The share of the GPUs that the other teams ask for. With 0, a test may set `theirs`. */
    int second, pod_gpus;
    struct team_job jobs[TEAM_JOBS_MAX];
    int job_count;
    int theirs[SHARED_NODES], ours[SHARED_NODES]; /* GPUs. */
    int pending;                                  /* Our pods without a node. */
} shared;

/* --- the other teams --- */

static double draw_share(void)
{
    return ((double)dl_rng_below(&shared.rng, UINT32_MAX) + 0.5) / UINT32_MAX;
}

static void draw_team_job(void)
{
    static const struct {
        int gpus, nodes;
        double share;
    } shapes[] = {{1, 1, 0.35}, {2, 1, 0.15}, {4, 1, 0.15}, {8, 1, 0.22}, {8, 2, 0.09}, {8, 4, 0.04}};
    double mean_gpus = 0;
    for (size_t i = 0; i < DL_COUNT_OF(shapes); i++) {
        mean_gpus += shapes[i].gpus * shapes[i].nodes * shapes[i].share;
    }
    double rate = shared.load * SHARED_NODES * NODE_GPUS / (mean_gpus * TEAM_MEDIAN_SECONDS * exp(0.5));
    double daytime = 1 - 0.6 * cos(2 * M_PI * (shared.second - 2 * 3600) / DAY_SECONDS);
    if (draw_share() >= rate * daytime || shared.job_count == TEAM_JOBS_MAX) {
        return;
    }
    size_t i = 0;
    for (double left = draw_share() - shapes[0].share; left > 0 && i + 1 < DL_COUNT_OF(shapes);) {
        left -= shapes[++i].share;
    }
    double radius = sqrt(-2 * log(draw_share())), normal = radius * cos(2 * M_PI * draw_share());
    shared.jobs[shared.job_count++] = (struct team_job){
        .gpus = shapes[i].gpus, .nodes = shapes[i].nodes, .seconds = 60 + (int)(TEAM_MEDIAN_SECONDS * exp(normal))};
}

static void book(const struct team_job *it, int sign)
{
    for (int node = 0; node < SHARED_NODES; node++) {
        shared.theirs[node] += (it->on >> node & 1) != 0 ? sign * it->gpus : 0;
    }
}

/* Takes the fullest nodes that fit. */
static void try_team_job(struct team_job *it)
{
    unsigned on = 0;
    for (int count = 0; count < it->nodes; count++) {
        int best = NONE;
        for (int node = 0; node < SHARED_NODES; node++) {
            bool fits = (on >> node & 1) == 0 && shared.theirs[node] + it->gpus <= NODE_GPUS;
            best = fits && (best == NONE || shared.theirs[node] > shared.theirs[best]) ? node : best;
        }
        if (best == NONE) {
            return;
        }
        on |= 1u << best;
    }
    it->on = on;
    it->ends = shared.second + it->seconds;
    book(it, 1);
}

static void run_teams(void)
{
    int kept = 0, before = shared.job_count;
    shared.second++;
    for (int i = 0; i < before; i++) {
        if (shared.jobs[i].ends == shared.second) {
            book(&shared.jobs[i], -1);
        } else {
            shared.jobs[kept++] = shared.jobs[i];
        }
    }
    shared.job_count = kept;
    draw_team_job();
    for (int i = 0; i < shared.job_count && (kept != before || kept != shared.job_count); i++) {
        if (shared.jobs[i].ends == 0) {
            try_team_job(&shared.jobs[i]);
        }
    }
}

/* --- our pods --- */

static int room_on(int node)
{
    return DL_MAX(NODE_GPUS - shared.theirs[node] - shared.ours[node], 0) / shared.pod_gpus;
}

static void preempt_youngest(int node)
{
    struct object *youngest = NULL;
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (node_of(pod) == NODES + node && !is_leaving(pod) && (youngest == NULL || pod->id > youngest->id)) {
            youngest = pod;
        }
    }
    if (youngest != NULL) {
        PATCH_WITH(youngest, "{'status':{'conditions':[{'type':'DisruptionTarget','status':'True','reason':'"
                             "PreemptionByScheduler'}]}}");
        delete_object(youngest, false);
    }
}

static void place_shared(struct object *pod)
{
    int best = NONE;
    for (int node = 0; node < SHARED_NODES; node++) {
        bool is_better = room_on(node) > (best != NONE ? room_on(best) : 0);
        best = is_better && !excludes(pod, &cloud.machines[NODES + node]) ? node : best;
    }
    if (best == NONE) {
        mark_unschedulable(pod, "Insufficient nvidia.com/gpu");
        shared.pending++;
        return;
    }
    shared.ours[best] += shared.pod_gpus;
    PATCH_WITH(pod,
               "{'spec':{'nodeName':'%s'},'status':{'conditions':[{'type':'PodScheduled','status':'True','"
               "lastTransitionTime':'%s'}]}}",
               cloud.machines[NODES + best].name, now_text());
    tell("%s is placed on node %d", pod->name, NODES + best);
}

static int compare_ages(const void *left, const void *right)
{
    return (*(struct object *const *)left)->id - (*(struct object *const *)right)->id;
}

static void run_shared(void)
{
    static struct object *pending[OBJECTS_MAX];
    int leaving[SHARED_NODES] = {0};
    size_t count = 0;
    run_teams();
    memset(shared.ours, 0, sizeof shared.ours);
    EACH_OBJECT(pod, &op_res_pods)
    {
        int node = node_of(pod);
        if (node >= NODES) {
            shared.ours[node - NODES] += shared.pod_gpus;
            leaving[node - NODES] += is_leaving(pod) ? shared.pod_gpus : 0;
        } else if (node == NONE && strcmp(group_of(pod), "shared") == 0) {
            pending[count++] = pod;
        }
    }
    for (int node = 0; node < SHARED_NODES; node++) {
        int excess = shared.theirs[node] + shared.ours[node] - leaving[node] - NODE_GPUS;
        for (; excess > 0; excess -= shared.pod_gpus) {
            preempt_youngest(node);
        }
    }
    qsort(pending, count, sizeof(struct object *), compare_ages);
    shared.pending = 0;
    for (size_t i = 0; i < count; i++) {
        place_shared(pending[i]);
    }
}

/* Call after begin_world. */
static inline void begin_shared(uint64_t seed, int load_percent, int pod_gpus)
{
    shared = (struct shared){.load = load_percent / 100.0, .pod_gpus = pod_gpus};
    cloud = (struct cloud){0};
    dl_rng_init(&shared.rng, seed, 1);
    for (int node = NODES; node < NODES + SHARED_NODES; node++) {
        snprintf(cloud.machines[node].name, sizeof cloud.machines[node].name, "n%d", node);
        create(&op_res_nodes, cloud.machines[node].name,
               json_of("{'status':{'conditions':[{'type':'Ready','status':'True'}]}}"));
    }
    world.run_more = run_shared;
}

#endif
