/* The other teams of a fixed GPU cluster. Their jobs arrive at random, more by day than by night, and are placed as if
 * our pods were not there. So every contender is offered the same GPUs. */
#ifndef DL_TESTS_UNIT_VIRTUAL_TEAMS_H
#define DL_TESTS_UNIT_VIRTUAL_TEAMS_H

#include <math.h>
#include <stdbool.h>

#include "common/hash/rng.h"
#include "common/mem.h"

#define SHARED_NODES 8
#define NODE_GPUS 8
#define DAY_SECONDS 86400
#define TEAM_JOBS_MAX 4096
#define TEAM_MEDIAN_SECONDS 2700.0 /* Their durations are log-normal, with a sigma of 1. */

struct team_job {
    int gpus, nodes, seconds; /* `gpus` on each node. */
    int ends;                 /* 0: it waits. */
    unsigned on;              /* A bit for each of its nodes. */
    bool has_pods;            /* virtual_devices.h has created them. */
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
        int best = -1;
        for (int node = 0; node < SHARED_NODES; node++) {
            bool fits = (on >> node & 1) == 0 && shared.theirs[node] + it->gpus <= NODE_GPUS;
            best = fits && (best < 0 || shared.theirs[node] > shared.theirs[best]) ? node : best;
        }
        if (best < 0) {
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

#endif
