/* Checks when learners.replicas follows the pools, for each way in which it may have been written. */
#include "operator/reconcile/replicas.h"
#include "tests/unit/unit.h"

#define OWNED(by) "'managedFields':[{" by ",'fieldsV1':{'f:spec':{'f:learners':{'f:replicas':{}}}}}],"
#define OPERATOR OWNED("'manager':'diloco-operator'")
#define SCALED OWNED("'manager':'kubectl','subresource':'scale'")
#define STATED OWNED("'manager':'kubectl'")
#define SUM(n) "'diloco.dev/pool-replicas':'" #n "'"
#define LAST_APPLIED                                                                                                   \
    ",'kubectl.kubernetes.io/last-applied-configuration':'{\\'spec\\':{\\'learners\\':{\\'replicas\\':2}}}'"

static void test_only_a_derived_value_follows_the_pools(void)
{
    static const struct {
        const char *owner, *annotations;
        bool is_edited;
        enum op_replicas_step step;
    } rows[] = {
        {OPERATOR, SUM(2), true, OP_REPLICAS_DERIVE},
        {SCALED, SUM(4), true, OP_REPLICAS_KEEP},
        {SCALED, SUM(3), true, OP_REPLICAS_DERIVE},
        {SCALED, "", true, OP_REPLICAS_KEEP},
        {STATED, "", true, OP_REPLICAS_KEEP},
        {STATED, SUM(2), true, OP_REPLICAS_RELEASE},
        {OPERATOR, SUM(2) LAST_APPLIED, true, OP_REPLICAS_RELEASE},
        /* An earlier version wrote the value. */
        {OPERATOR, "", false, OP_REPLICAS_KEEP},
        {OPERATOR, "", true, OP_REPLICAS_DERIVE},
    };
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        char text[1024];
        struct dl_err err;
        cJSON *job = NULL;
        snprintf(text, sizeof text,
                 "{'metadata':{%s'annotations':{%s},'generation':%d},'status':{'observedGeneration':2},'spec':{'"
                 "learners':{'replicas':2,'pools':[{'replicas':1},{'replicas':3}]}}}",
                 rows[i].owner, rows[i].annotations, rows[i].is_edited ? 3 : 2);
        for (char *quote = text; (quote = strchr(quote, '\'')) != NULL;) {
            *quote = '"';
        }
        CU_ASSERT_FATAL(dl_json_parse(text, strlen(text), &job, &err) == DL_OK);
        CU_ASSERT(op_replicas_decide(job).step == rows[i].step && op_replicas_decide(job).pool_sum == 4);
        cJSON_Delete(job);
    }
}

UNIT_MAIN("replicas", {"only a derived value follows the pools", test_only_a_derived_value_follows_the_pools})
