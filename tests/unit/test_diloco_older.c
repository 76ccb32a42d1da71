/* A program that was built with the header of the last release goes on working with this library. trainer_rig.h
 * includes today's header, which is skipped: both have the same guard. */
#include "tests/unit/diloco_released.h"
#include "tests/unit/trainer_rig.h"

#define GUARD 0xA5

/* What the library may know beyond that version's structs stays unwritten and unread. */
static void test_older_structs_are_respected(void)
{
    struct fake_syncer *syncer = fake_new(3);
    fake_listen(syncer);
    char endpoint[64];
    snprintf(endpoint, sizeof endpoint, "ws://127.0.0.1:%u", syncer->port);
    struct {
        struct diloco_options options;
        uint8_t behind[64];
    } in;
    struct {
        struct diloco_info info;
        uint8_t behind[256];
    } out;
    memset(&in, GUARD, sizeof in);
    memset(&out, GUARD, sizeof out);
    in.options = (struct diloco_options){.struct_size = sizeof in.options,
                                         .job = "demo",
                                         .endpoints = endpoint,
                                         .learner = -1,
                                         .join_timeout_seconds = 30};
    struct diloco *d = NULL;
    struct diloco_error error;
    float values[100] = {0};
    const uint64_t shape[1] = {100};
    static const char *const parts[] = {"a", "b", "c"};
    float *data[] = {values, malloc(sizeof values), malloc(sizeof values)};
    CU_ASSERT_EQUAL_FATAL(diloco_open(&in.options, &d, &error), DILOCO_CONTINUE);
    for (int i = 0; i < 3; i++) {
        memset(data[i], 0, sizeof values);
        CU_ASSERT_EQUAL_FATAL(diloco_register(d, parts[i], data[i], 1, shape, DILOCO_WEIGHT, 0, &error),
                              DILOCO_CONTINUE);
    }
    CU_ASSERT_EQUAL_FATAL(diloco_join(d, &out.info, &error), DILOCO_CONTINUE);
    CU_ASSERT_EQUAL(out.info.updates_total, 3);
    CU_ASSERT_EQUAL(out.info.recovered_from, -1);
    CU_ASSERT_EQUAL(out.info.recovered_step, 0);
    out.info.step = 0;
    CU_ASSERT_EQUAL(diloco_step(d, 10, 1.0f, &out.info, &error), DILOCO_CONTINUE);
    CU_ASSERT_EQUAL(out.info.step, 1);
    for (size_t i = 0; i < sizeof out.behind; i++) {
        CU_ASSERT_EQUAL_FATAL(out.behind[i], GUARD);
    }
    diloco_close(d);
    free(data[1]);
    free(data[2]);
    fake_free(syncer);
}

/* The rest of that version's use: exchange, and the end. */
static void test_older_program_trains(void)
{
    struct fake_syncer *syncer = fake_new(3);
    fake_listen(syncer);
    struct trainer trainer = {0};
    open_trainer(&trainer, syncer, ANY_LEARNER);
    CU_ASSERT_EQUAL_FATAL(join(&trainer), DILOCO_CONTINUE);
    train_until(&trainer, syncer, &syncer->pushes_merged, 6);
    finish(&trainer, syncer);
    fake_stop(syncer, DL_STOP_SUCCEEDED);
    CU_ASSERT_EQUAL(train_to_the_end(&trainer, syncer), DILOCO_DONE);
    check_adopted(&trainer, syncer);
    close_trainer(&trainer);
    fake_free(syncer);
}

UNIT_MAIN("diloco_older", {"older structs", test_older_structs_are_respected},
          {"older program", test_older_program_trains})
