/* Plays a day of the shared cluster (virtual_shared.h) for tests/bench/bench_autoscale.py, and prints the GPU seconds
 * that trained.
 *
 *     shared_day operator|deployment GPUS PODS LOAD_PERCENT SEED
 *
 * A learner has PODS pods of GPUS GPUs, and may take the whole cluster. `operator` runs the real controller with its
 * defaults. `deployment` always has all its pods, except that it places those of a learner together or not at all. */
#include "common/text/quantity.h"
#include "tests/unit/virtual_shared.h"

#define LOADING_SECONDS 120
#define WARM_UP_SECONDS 3600 /* The other teams have had a day by its end. */
#define IDS_MAX (4 * SHARED_NODES * NODE_GPUS)

static int pods, learners;

static int number_of(const char *text)
{
    uint64_t number = 0;
    if (!dl_whole_parse(text, FOR_GOOD, &number) || number == 0) {
        fprintf(stderr, "shared_day: '%s' is no number from 1 to %d\n", text, FOR_GOOD);
        exit(2);
    }
    return (int)number;
}

/* A pod that is being preempted no longer counts, and neither do the others of its learner. */
static long count_training_gpus(void)
{
    int loaded[IDS_MAX] = {0};
    long gpus = 0;
    EACH_PROCESS(it)
    {
        if (it->is_up && it->node >= NODES && it->age >= LOADING_SECONDS && pod_of(it) != NULL &&
            !is_leaving(it->pod) && ++loaded[it->learner] == pods) {
            gpus += (long)pods * shared.pod_gpus;
        }
    }
    return gpus;
}

static void create_replica(int id)
{
    for (int rank = 0; rank < pods; rank++) {
        char name[32];
        snprintf(name, sizeof name, "replica-%d", api.serial);
        create(&op_res_pods, name,
               json_of("{'metadata':{'labels':{'%s':'%s','%s':'%d'}},'spec':{'nodeSelector':{'group':'shared'}}}",
                       OP_LABEL_ROLE, OP_ROLE_SPARE, OP_LABEL_LEARNER, id));
    }
}

/* A replica that loses a pod is replaced as a whole, without waiting for its pods to end. */
static void run_deployment(void)
{
    int staying[IDS_MAX] = {0}, room = 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        staying[strtol(label_of(pod, OP_LABEL_LEARNER), NULL, 10)] += !is_leaving(pod);
    }
    EACH_OBJECT(pod, &op_res_pods)
    {
        if (pods > 1 && !is_leaving(pod) &&
            (staying[strtol(label_of(pod, OP_LABEL_LEARNER), NULL, 10)] < pods || node_of(pod) == NONE)) {
            delete_object(pod, false);
        }
    }
    for (int node = 0; node < SHARED_NODES; node++) {
        room += room_on(node);
    }
    for (int id = 0; id < learners; id++) {
        if (staying[id] == 0 && (pods == 1 || (room -= pods) >= 0)) {
            create_replica(id);
        }
    }
    run_shared();
}

static void create_scavenging_job(void)
{
    char pool[512];
    snprintf(pool, sizeof pool, "{'name':'idle','podsPerLearner':%d,'scavenge':{'max':%d}," IN_GROUP("shared") "}",
             pods, learners);
    create_job(learners, pool);
    PATCH_WITH(job(), "{'spec':{'learners':{'min':0}}}");
}

int main(int argc, char **argv)
{
    if (argc != 6 || number_of(argv[2]) > NODE_GPUS || number_of(argv[3]) > SHARED_NODES) {
        fputs("usage: shared_day operator|deployment GPUS PODS LOAD_PERCENT SEED\n", stderr);
        return 2;
    }
    uint64_t seed = (uint64_t)number_of(argv[5]);
    /* Polls take most of a run's CPU time. */
    begin_world(
        seed,
        &(struct world){
            .shards = 1, .budget = FOR_GOOD, .join_seconds = LOADING_SECONDS, .stop_seconds = 15, .poll_seconds = 20});
    begin_shared(seed, number_of(argv[4]), number_of(argv[2]));
    pods = number_of(argv[3]);
    learners = SHARED_NODES * (NODE_GPUS / shared.pod_gpus) / pods;
    while (shared.second < DAY_SECONDS - WARM_UP_SECONDS) {
        run_teams();
    }
    if (strcmp(argv[1], "operator") == 0) {
        create_scavenging_job();
    } else {
        create(&op_res_config_maps, "demo-spec", cJSON_CreateObject()); /* Every container here mounts it. */
        world.run_more = run_deployment;
    }
    pass_seconds(WARM_UP_SECONDS);
    long trained = 0;
    for (int second = 0; second < DAY_SECONDS; second++) {
        pass_seconds(1);
        trained += count_training_gpus();
    }
    printf("%ld\n", trained);
    end_world();
    return 0;
}
