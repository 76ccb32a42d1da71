/* Tests that the table of limits in the manual has the values of the code, and no others. */
#include <string.h>

#include "cli/submit/listing.h"
#include "common/auth/grants.h"
#include "common/checkpoint_space.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/tensor/layout.h"
#include "tests/unit/unit.h"
#include "worker/data/file_list.h"
#include "worker/link/peers/manifest.h"

static void test_the_table_has_the_values_of_the_code(void)
{
    static const struct {
        const char *name;
        uint64_t value;
    } limits[] = {{"Learners", DL_SPEC_LEARNERS_MAX},
                  {"Pods per learner", DL_SPEC_PODS_MAX},
                  {"Pools", DL_SPEC_POOLS_MAX},
                  {"Shards", DL_SPEC_SHARDS_MAX},
                  {"Fragments", DL_SPEC_FRAGMENTS_MAX},
                  {"Manifest, in MiB", DL_SPEC_BYTES_MAX >> 20},
                  {"Tensors of a model", DL_TENSORS_MAX},
                  {"Parts of optimizer state", WK_STATES_MAX},
                  {"Named checkpoints", DL_CHECKPOINTS_REQUESTED_MAX},
                  {"Invitations", DL_GRANTS_MAX},
                  {"Data paths", DL_SPEC_PATHS_MAX},
                  {"Data files", WK_FILES_MAX},
                  {"Submitted files", OP_CODE_FILES_MAX},
                  {"Submitted code, in MiB", OP_CODE_MIB_MAX}};
    DL_AUTO_FREE char *page = NULL;
    size_t size = 0, row = 0;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_file_read("docs/capacity-planning.md", 1 << 20, &page, &size, &err), DL_OK);
    char *rest = strstr(page, "| Quantity | At most |\n| --- | --- |\n");
    CU_ASSERT_PTR_NOT_NULL_FATAL(rest);
    strsep(&rest, "\n");
    strsep(&rest, "\n");
    for (char *line; (line = strsep(&rest, "\n")) != NULL && line[0] == '|'; row++) {
        char *bar = strchr(line + 1, '|');
        uint64_t value = 0;
        CU_ASSERT_FATAL(bar != NULL && row < DL_COUNT_OF(limits));
        for (const char *at = bar + 2; *at != ' '; at++) {
            value = *at == ',' ? value : 10 * value + (uint64_t)(*at - '0');
        }
        bar[-1] = 0;
        CU_ASSERT_STRING_EQUAL(line + 2, limits[row].name);
        CU_ASSERT_EQUAL(value, limits[row].value);
    }
    CU_ASSERT_EQUAL(row, DL_COUNT_OF(limits));
}

UNIT_MAIN("limits", {"the table has the values of the code", test_the_table_has_the_values_of_the_code})
