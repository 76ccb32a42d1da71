/* Tests that a job's record survives its JSON form, also that of 0.5.0, and when its parts are reset. */
#include "common/mem.h"
#include "operator/reconcile/record.h"
#include "tests/unit/unit.h"

static const struct dl_record_field *const tables[] = {&op_job_record_table, &op_job_record_proven_table};

/* Gives every field another value, or with `other` compares the two records. */
static void walk(const struct dl_record_field *table, struct op_job_record *record, const struct op_job_record *other)
{
    struct dl_record_field field;
    for (size_t i = 0; dl_record_member(table, i, &field); i++) {
        char *place = (char *)record + field.offset;
        if (field.type == DL_RECORD_OBJECT) {
            walk(&field, record, other);
        } else if (other != NULL) {
            CU_ASSERT(memcmp(place, (const char *)other + field.offset, field.size) == 0);
        } else if (field.type == DL_RECORD_TEXT) {
            snprintf(place, field.size, "\"%zu\n", field.offset);
        } else if (field.type == DL_RECORD_DOUBLE) {
            double value = (double)field.offset / 16;
            memcpy(place, &value, field.size);
        } else {
            uint64_t value = field.type == DL_RECORD_INTEGER ? UINT64_MAX - field.offset : 1;
            memcpy(place, &value, field.size);
        }
    }
}

static void parse(const struct dl_record_field *table, const char *text, struct op_job_record *record)
{
    struct dl_err err;
    DL_AUTO_JSON cJSON *tree = NULL;
    CU_ASSERT_EQUAL(dl_json_parse(text, strlen(text), &tree, &err), DL_OK);
    dl_record_parse(table, tree, record);
}

static void test_saving_and_restoring_changes_nothing(void)
{
    for (size_t i = 0; i < DL_COUNT_OF(tables); i++) {
        struct op_job_record before = {0}, after = {0};
        struct dl_json_out out;
        walk(tables[i], &before, NULL);
        dl_json_out_init(&out);
        dl_record_put_object(tables[i], NULL, &before, DL_FORM_JOB, &out);
        DL_AUTO_FREE char *text = dl_json_finish(&out);
        parse(tables[i], text, &after);
        walk(tables[i], &before, &after);
    }
}

static void test_each_part_has_its_lifetime(void)
{
    struct op_job_record record = {0};
    parse(tables[0], "{\"chosenShards\":3,\"setup\":{\"stage\":\"held\"},\"triedEdit\":7,\"lastError\":\"e\"}",
          &record);
    parse(tables[1], "{\"edit\":7,\"halt\":\"h\"}", &record);
    op_job_record_on_edit(&record, 7, true);
    CU_ASSERT(record.edit.halt[0] == 'h' && record.edit.last.error[0] == 'e');
    op_job_record_on_edit(&record, 8, true);
    CU_ASSERT(record.edit.halt[0] == 0 && record.edit.last.error[0] == 0 && record.attempt.tried_edit == 7);
    op_job_record_reopen(&record, (struct op_budget){.tokens = 9}, 3);
    CU_ASSERT(record.attempt.tried_edit == 0 && record.edit.digest == 8);
    CU_ASSERT(record.job.shards == 3 && record.job.setup.stage == OP_SETUP_HELD);
}

UNIT_MAIN("job_record", {"saving and restoring changes nothing", test_saving_and_restoring_changes_nothing},
          {"each part has its lifetime", test_each_part_has_its_lifetime})
