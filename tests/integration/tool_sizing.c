/* sizing JOB PARAMETERS: prints the bytes of memory and of volume that one syncer of the job is given. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/exit_codes.h"
#include "common/sizing.h"

int main(int argc, char **argv)
{
    struct dl_err err = {.text = "usage: sizing JOB PARAMETERS"};
    struct dl_spec *spec = NULL;
    if (argc != 3 || dl_spec_load(argv[1], &spec, NULL, &err) != DL_OK) {
        fprintf(stderr, "%s\n", err.text);
        return DL_EXIT_USAGE;
    }
    const struct dl_sizing needs = dl_sizing_of(spec, strtoull(argv[2], NULL, 10), spec->learners.replicas);
    printf("%" PRIu64 " %" PRIu64 "\n", needs.memory_request, needs.volume_request - needs.volume_artifacts);
    dl_spec_free(spec);
    return DL_EXIT_OK;
}
