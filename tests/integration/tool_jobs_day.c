/* Plays a day on which several jobs scavenge one cluster (virtual_jobs.h), for tests/bench/bench_autoscale.py. The jobs
 * start an hour apart. It prints the GPU seconds that each has trained. With `dra`, GPUs are DRA devices, and a
 * last number is the longest wait of another team's pod.
 *
 *     jobs_day default|fair|dra LOAD_PERCENT SEED GPUS:LEARNERS... */
#include "common/text/quantity.h"
#include "tests/unit/virtual_devices.h"

#define JOBS_MAX 8

static int number_of(const char *text, size_t length)
{
    char digits[16];
    uint64_t number = 0;
    snprintf(digits, sizeof digits, "%.*s", (int)length, text);
    if (!dl_whole_parse(digits, 1000000, &number)) {
        fprintf(stderr, "jobs_day: '%s' is no number\n", digits);
        exit(2);
    }
    return (int)number;
}

static void add_scavenger(const char *name, const char *shape)
{
    char pool[512];
    size_t colon = strcspn(shape, ":");
    const char *learners = shape + colon + (shape[colon] != 0);
    snprintf(pool, sizeof pool, "{'name':'idle','scavenge':{'max':%d}," TEMPLATE_WITH("%d", "") "}",
             number_of(learners, strlen(learners)), number_of(shape, colon));
    add_job(name, "", 0, pool);
}

int main(int argc, char **argv)
{
    static const char *const names[JOBS_MAX] = {"a", "b", "c", "d", "e", "f", "g", "h"};
    long trained[JOBS_MAX] = {0};
    int jobs = argc - 4;
    if (jobs < 1 || jobs > JOBS_MAX) {
        fputs("usage: jobs_day default|fair|dra LOAD_PERCENT SEED GPUS:LEARNERS...\n", stderr);
        return 2;
    }
    begin_cluster((uint64_t)number_of(argv[3], strlen(argv[3])), number_of(argv[2], strlen(argv[2])),
                  strcmp(argv[1], "fair") == 0);
    while (shared.second < DAY_SECONDS - jobs * 3600) {
        run_teams();
    }
    bool has_dra = strcmp(argv[1], "dra") == 0;
    if (has_dra) {
        begin_devices();
    }
    for (int i = 0; i < jobs; i++) {
        add_scavenger(names[i], argv[4 + i]);
        pass(3600);
    }
    for (int second = 0; second < DAY_SECONDS; second++) {
        pass(1);
        for (int i = 0; i < jobs; i++) {
            trained[i] += training_gpus(names[i]);
        }
    }
    for (int i = 0; i < jobs; i++) {
        printf("%ld%c", trained[i], i + 1 < jobs || has_dra ? ' ' : '\n');
    }
    if (has_dra) {
        printf("%d\n", devices.longest_wait);
    }
    end_cluster();
    return 0;
}
