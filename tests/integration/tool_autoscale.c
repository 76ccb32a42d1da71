/* Plays one scenario of tests/bench/bench_autoscale.py with the real controller in the virtual cloud, and prints what
 * happened as JSON.
 *
 *     autoscale ramp|fallback|operator|deployment|OBSTACLE karpenter|cluster-autoscaler NODES BOOT_SECONDS PULL_SECONDS
 *
 * With an obstacle of virtual_obstacles.h, no pod can start for six hours. `operator` and `deployment` replay a trace
 * from standard input: lines of a second and the machines in stock from then on. The last line ends it. `deployment`
 * runs no operator, and keeps NODES pods in existence. */
#include "common/text/quantity.h"
#include "tests/unit/virtual_obstacles.h"

#define SECONDS_MAX 7200 /* For a ramp or a fallback. */

static int nodes;

static int number_of(const char *text)
{
    uint64_t number = 0;
    if (text == NULL || !dl_whole_parse(text, FOR_GOOD, &number)) {
        fprintf(stderr, "autoscale: '%s' is no number up to %d\n", text != NULL ? text : "", FOR_GOOD);
        exit(2);
    }
    return (int)number;
}

static void create_scavenging_job(void)
{
    char pools[1024];
    snprintf(pools, sizeof pools,
             "{'name':'steady','replicas':1," PLAIN_TEMPLATE
             "},{'name':'spot','scavenge':{'max':%d}," IN_GROUP("spot") "}",
             nodes);
    create_job(nodes + 1, pools);
}

static int count_occupied(void)
{
    int count = 0;
    EACH_MACHINE(it)
    {
        count += pod_on(it) != NULL ? 1 : 0;
    }
    return count;
}

static bool play_ramp(void)
{
    create_scavenging_job();
    while (count_occupied() < nodes && cloud.second < SECONDS_MAX) {
        pass_seconds(1);
    }
    printf("{\"seconds\":%d}\n", cloud.second);
    return count_occupied() == nodes;
}

static bool play_fallback(void)
{
    char pools[1024];
    snprintf(pools, sizeof pools,
             "{'name':'backup'," IN_GROUP(
                 "on-demand") "},{'name':'spot','fallback':{'pool':'backup','max':%d}," IN_GROUP("spot") "}",
             nodes);
    world.replicas = nodes;
    create_job(nodes + 1, pools);
    while (count_training("spot") < nodes && cloud.second < SECONDS_MAX) {
        pass_seconds(1);
    }
    set_stock(SPOT, 0);
    while (count_training("on-demand") < nodes && cloud.second < SECONDS_MAX) {
        pass_seconds(1);
    }
    printf("{\"seconds\":%d}\n", cloud.second - cloud.first_refusal_at);
    return count_training("on-demand") == nodes;
}

static bool play_obstacle(enum obstacle_kind kind)
{
    obstacle = (struct obstacle){.kind = kind, .node = NONE, .rank = NONE};
    world.run_more = run_obstructed_cloud;
    world.poll_seconds = 20;
    create_scavenging_job();
    pass_seconds(6 * 3600);
    printf("{\"paid\":%ld}\n", cloud.groups[SPOT].paid);
    return cloud.groups[SPOT].paid > 0 && count_training("spot") == 0;
}

static void run_deployment(void)
{
    for (int missing = nodes - count_occupied() - cloud.groups[SPOT].pending; missing > 0; missing--) {
        char name[32];
        snprintf(name, sizeof name, "replica-%d", api.serial);
        create(&op_res_pods, name,
               json_of("{'metadata':{'labels':{'%s':'%s'}},'spec':{'nodeSelector':{'group':'spot'}}}", OP_LABEL_ROLE,
                       OP_ROLE_SPARE));
    }
    run_cloud();
}

static bool play_trace(bool has_operator)
{
    char line[64];
    const struct group *spot = &cloud.groups[SPOT];
    if (has_operator) {
        world.poll_seconds = 20; /* Polls take most of a run's CPU time, and scavenging does not depend on them. */
        create_scavenging_job();
    } else {
        world.run_more = run_deployment;
    }
    while (fgets(line, sizeof line, stdin) != NULL) {
        char *rest = line;
        pass_seconds(number_of(strsep(&rest, " ")) - cloud.second);
        set_stock(SPOT, number_of(strsep(&rest, "\n")));
    }
    printf("{\"used\":%ld,\"paid\":%ld,\"idle\":%ld,\"pending\":%ld}\n", spot->used, spot->paid, spot->idle,
           spot->waited);
    return spot->used > 0;
}

int main(int argc, char **argv)
{
    if (argc != 6 || (nodes = number_of(argv[3])) > NODES_MAX - NODES) {
        fprintf(stderr, "usage: autoscale SCENARIO AUTOSCALER NODES BOOT_SECONDS PULL_SECONDS, with up to %d nodes\n",
                NODES_MAX - NODES);
        return 2;
    }
    begin_world(1, &(struct world){.shards = 1, .replicas = 1, .budget = FOR_GOOD});
    begin_cloud(strcmp(argv[2], "karpenter") == 0 ? KARPENTER : CLUSTER_AUTOSCALER, number_of(argv[4]),
                number_of(argv[5]));
    enum obstacle_kind kind = OBSTACLE_KINDS - 1;
    while (kind != NO_OBSTACLE && strcmp(argv[1], obstacle_kinds[kind].name) != 0) {
        kind--;
    }
    bool has_played = kind != NO_OBSTACLE                ? play_obstacle(kind)
                      : strcmp(argv[1], "ramp") == 0     ? play_ramp()
                      : strcmp(argv[1], "fallback") == 0 ? play_fallback()
                                                         : play_trace(strcmp(argv[1], "operator") == 0);
    end_world();
    return has_played ? 0 : 1;
}
