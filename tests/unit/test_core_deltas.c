/* Tests for how long the syncer keeps the deltas of the update stream in memory (syncer/core/exchange/stream.c). */
#include "tests/unit/core_rig.h"

/* Learner 0 makes a round alone and applies it. Returns the fragment. */
static uint32_t merge_delta(struct rig *rig)
{
    struct dl_wire_pull pull = rig_open_round(rig, 1);
    sy_core_on_delta(rig->core, pull.fragment, DL_CODEC_INT4);
    rig_merge_all(rig, 1, &pull);
    return pull.fragment;
}

static void test_a_delta_is_kept_until_all_have_it(void)
{
    struct rig *rig = rig_start(rig_spec());
    rig_seed(rig, 2);
    uint32_t first = merge_delta(rig), second = merge_delta(rig);
    CU_ASSERT_EQUAL(sy_core_deltas_kept(rig->core, first), 1);
    rig_apply(rig, 1, first);
    rig_meta(rig, 1);
    sy_core_on_leave(rig->core, rig->now_ns, 1, SY_LEAVE_LOST);
    rig_event(rig);
    (void)merge_delta(rig);
    CU_ASSERT_EQUAL(sy_core_deltas_kept(rig->core, first), 0);
    CU_ASSERT_EQUAL(sy_core_deltas_kept(rig->core, second), 1); /* The lost learner may return. */
    rig_free(rig);
}

UNIT_MAIN("core_deltas", {"a delta is kept until all have it", test_a_delta_is_kept_until_all_have_it})
