/* Collects the measurements of the learners' links, and runs the tuner (tuner.h) when they change. */
#include <assert.h>

#include "common/mem.h"
#include "syncer/core/state.h"

#define RETUNE_SECONDS 1.0
#define WARNING_SECONDS 3600.0
#define HYSTERESIS 0.15          /* Smaller relative changes of a measurement do not change the plan. */
#define ASSUMED_STEP_SECONDS 1.0 /* Until a learner has reported a step. */

void sy_core_set_layout(struct sy_core *core, const struct dl_layout *layout, uint64_t mirror_bytes_max)
{
    assert(layout->fragment_count <= core->spec->sync.fragments);
    core->fragments = dl_layout_shard_fragments(layout, core->shard, core->spec->syncer.shards);
    core->guard.fragment_count = core->fragments;
    core->work.elements = core->work.buffer_elements = 0;
    for (uint32_t i = 0; i < core->fragments; i++) {
        const struct dl_fragment *fragment = &layout->fragments[sy_fragment_index(core, i)];
        bool has_buffers = false;
        for (uint32_t s = 0; s < fragment->slice_count; s++) {
            has_buffers |= dl_tensor_is_buffer(&layout->tensors[layout->slices[fragment->first_slice + s].tensor]);
        }
        core->rounds[i].has_buffers = has_buffers;
        core->work.elements += fragment->padded_elements;
        core->work.buffer_elements += has_buffers ? fragment->padded_elements : 0;
    }
    core->has_matrices = false;
    for (uint32_t i = 0; i < layout->tensor_count; i++) {
        core->has_matrices |= dl_tensor_is_matrix(&layout->tensors[i]);
    }
    core->mirrors_max = mirror_bytes_max / DL_MAX(core->work.elements * sizeof(float), UINT64_C(1));
}

static bool follow(double *planned, double measured)
{
    bool has_changed = fabs(measured - *planned) > HYSTERESIS * *planned;
    *planned = has_changed ? measured : *planned;
    return has_changed;
}

static void take_rate(struct sy_core *core, double *planned, double measured)
{
    bool is_first = *planned == 0;
    if (follow(planned, measured) && is_first) {
        core->retune_ns = 0;
    }
}

void sy_core_on_heartbeat(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_heartbeat *heartbeat)
{
    sy_event(core, now_ns);
    assert(m < core->slots);
    struct sy_member *member = &core->members[m];
    if (!sy_is_learner(member) || !sy_is_adaptive(member)) {
        return;
    }
    dl_meter_stamp(&member->up, core->now_ns, heartbeat->sent_ns);
    take_rate(core, &member->link.down_bytes_per_second, (double)heartbeat->down_bytes_per_second);
    (void)follow(&member->link.exchange_seconds, (double)heartbeat->exchange_ns / SY_NS);
    if (heartbeat->down_offset_ns != 0) {
        double rtt = sy_seconds(heartbeat->down_offset_ns) + sy_seconds(dl_meter_offset_ns(&member->up));
        (void)follow(&member->link.rtt_seconds, fmin(fmax(rtt, 0), core->spec->sync.timeout_seconds));
    }
    sy_settle(core);
}

void sy_links_received(struct sy_core *core, struct sy_member *member, const struct sy_part *part)
{
    if (dl_meter_transfer(&member->up, core->now_ns, part->sent_ns, part->bytes)) {
        take_rate(core, &member->link.up_bytes_per_second, member->up.bytes_per_second);
    }
}

/* A mirror outlasts a lost connection for as long as the learner's data lease does. */
bool sy_core_has_mirror(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->members[m];
    return member->plan.down > DL_CODEC_BF16 &&
           (member->connected ||
            (core->now_ns - member->left_ns < sy_member_outage_ns(core, m) && sy_member_may_return(core, m)));
}

static void adopt_plan(struct sy_core *core, struct sy_member *member, const struct sy_link_plan *plan)
{
    bool is_measured = member->trained && member->step_seconds > 0;
    member->plan = *plan;
    member->plan.is_too_slow &= is_measured;
    if (member->plan.is_too_slow && core->now_ns >= member->link_warning_ns) {
        member->link_warning_ns = core->now_ns + sy_ns(WARNING_SECONDS);
        sy_queue_note(core, true,
                      "link cannot carry the job learner=%u up_mbit=%.3g down_mbit=%.3g needed_mbit=%.3g: it exchanges "
                      "only every %.0f steps; use a faster link or more tokens per step",
                      member->learner, member->link.up_bytes_per_second * 8e-6,
                      member->link.down_bytes_per_second * 8e-6,
                      sy_tune_needed_bandwidth(&core->spec->sync, &core->work) * 8e-6, plan->steps);
    }
    sy_updates_replan(core, member);
}

static double measured_rate(const struct sy_link *link)
{
    return link->down_bytes_per_second > 0 ? link->down_bytes_per_second : link->up_bytes_per_second;
}

/* A joiner is sent the model before its link is measured. It is assumed to have the best link known. */
static double assumed_rate(const struct sy_core *core)
{
    double rate = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        rate = sy_is_learner(&core->members[m]) ? fmax(rate, measured_rate(&core->members[m].link)) : rate;
    }
    return rate;
}

/* Plans the learners that train, which set the job's pace, or those that are still joining. */
static struct sy_tuning plan_group(struct sy_core *core, bool trained)
{
    uint64_t mirrors = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        mirrors += sy_core_has_mirror(core, m);
    }
    double assumed = trained ? 0 : assumed_rate(core);
    uint32_t count = 0, members[DL_SPEC_LEARNERS_MAX];
    for (uint32_t m = 0; m < core->slots; m++) {
        struct sy_member *member = &core->members[m];
        if (sy_is_learner(member) && member->trained == trained) {
            member->link.may_mirror = mirrors < core->mirrors_max || sy_core_has_mirror(core, m);
            core->links[count] = member->link;
            if (measured_rate(&member->link) == 0) {
                core->links[count].down_bytes_per_second = assumed;
            }
            members[count++] = m;
        }
    }
    struct sy_tuning tuning = sy_tune(&core->spec->sync, &core->work, core->links, count, core->plans);
    for (uint32_t k = 0; k < count; k++) {
        struct sy_link_plan *plan = &core->plans[k];
        if (!sy_is_adaptive(&core->members[members[k]])) {
            tuning.overlap = core->spec->sync.overlap; /* This learner loses the steps that it takes meanwhile. */
            continue;
        }
        if (plan->down > DL_CODEC_BF16 && !sy_core_has_mirror(core, members[k]) && mirrors++ >= core->mirrors_max) {
            plan->down = DL_CODEC_BF16;
        }
        adopt_plan(core, &core->members[members[k]], plan);
    }
    return tuning;
}

void sy_links_tune(struct sy_core *core)
{
    uint32_t interval = sy_is_warming(core) ? sy_warm_target(core) : core->spec->sync.interval;
    if (!dl_sync_is_adaptive(&core->spec->sync) ||
        (core->now_ns < core->retune_ns && interval == core->work.interval)) {
        return;
    }
    double step_seconds = sy_speed_seconds(core); /* The steadier estimate, once there is one. */
    step_seconds = step_seconds > 0 ? step_seconds : sy_step_seconds(core, true);
    (void)follow(&core->work.step_seconds, step_seconds > 0 ? step_seconds : ASSUMED_STEP_SECONDS);
    core->retune_ns = core->now_ns + sy_ns(RETUNE_SECONDS);
    core->work.fragments = core->fragments;
    core->work.sync_seconds = sy_warm_sync_seconds(core);
    core->work.interval = interval;
    core->work.quorum = core->quorum;
    (void)plan_group(core, false);
    core->tuning = plan_group(core, true);
}
