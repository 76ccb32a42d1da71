/* Averages the learners' weights, and what the guard leaves of their pushes (influence.h). */
#include "syncer/core/trust/influence.h"

#include <stdio.h>

#include "common/mem.h"
#include "common/merged_share.h"
#include "syncer/core/trust/standing.h"
#include "syncer/core/trust/weight.h"
#include "syncer/merge/median.h"

#define MEAN_INTERVALS 8u   /* The running means cover so many rounds of each fragment, */
#define MEAN_ROUNDS_MIN 32u /* and at least so many in all. */
#define KEPT_LOW 0.5        /* Below this share of its pushes' effect, a learner is held back, */
#define KEPT_ENOUGH 0.7     /* until it is above this one. */
#define STRONGER 1.25       /* Speeds and batch sizes within this factor are alike. */

static uint32_t mean_length(const struct sy_core *core)
{
    return DL_MAX(MEAN_INTERVALS * core->shard.fragment_count, MEAN_ROUNDS_MIN);
}

static double median_of_others(const struct sy_core *core, uint32_t m, bool is_speed)
{
    uint32_t count = 0;
    for (uint32_t k = 0; k < core->roster.end; k++) {
        const struct sy_report *report = &core->reports.members[k];
        if (k != m && sy_is_training(&core->roster.members[k]) && report->step_tokens > 0) {
            core->shard.scratch[count++] =
                is_speed ? report->tokens_per_second / (double)report->step_tokens : (double)report->step_tokens;
        }
    }
    return sy_median(core->shard.scratch, count);
}

static bool is_larger(const struct sy_core *core, uint32_t m)
{
    return (double)core->reports.members[m].step_tokens > STRONGER * median_of_others(core, m, false);
}

static bool is_stronger(const struct sy_core *core, uint32_t m)
{
    const struct sy_report *report = &core->reports.members[m];
    return is_larger(core, m) ||
           report->tokens_per_second > STRONGER * (double)report->step_tokens * median_of_others(core, m, true);
}

/* The share of a push's weight times its length that the guard has left, or of its learner's tokens that count. What a
 * late push loses anyway is not the guard's doing. */
static double kept_of(const struct sy_core *core, uint32_t local, const struct sy_participant *who)
{
    struct sy_participant whole =
        sy_weigh_push(core, local, who->member, (struct sy_judgement){.standing = SY_STANDING_COUNTED});
    double effect = whole.weight * (1 - whole.trimmed), reported = (double)core->reports.members[who->member].tokens;
    double counted = reported > 0 ? (double)core->claims.members[who->member].tokens / reported : 1;
    counted = counted < KEPT_ENOUGH && is_stronger(core, who->member) ? counted : 1; /* Otherwise it is catching up. */
    return fmin(effect > 0 ? who->weight * (1 - who->trimmed) / effect : 1, counted);
}

static const char *remedy_for(const struct sy_core *core, uint32_t m)
{
    bool may_trust = core->shard.spec->sync.trust == DL_TRUST_KNOWN;
    if (!is_stronger(core, m) || sy_judge_weighs_by_work(core, m)) {
        return "they are much longer than the others', so check its learning rate and its data";
    }
    if (may_trust) {
        return "it does more work than the others, so if you trust its site, run `diloco vouch RUN|ddj/JOB SITE`";
    }
    return "it does more work than the others, so make their speeds and batch sizes more alike";
}

static void describe(const struct sy_core *core, uint32_t m, char *text, size_t size)
{
    snprintf(text, size, DL_WARNING_HELD_BACK " %u's pushes: %s", core->roster.members[m].learner, remedy_for(core, m));
}

static void follow_limits(struct sy_core *core, uint32_t local, const struct sy_participant *who)
{
    struct sy_influence *own = &core->conduct[who->member].influence;
    if (sy_judge_weighs_by_work(core, who->member) && core->guard.learners[who->learner].distrusted) {
        return; /* The warning about its dissent names the cause. */
    }
    if (sy_cross_check_limits_all(&core->guard.cross_check) || sy_is_idle(&core->idleness, who->member) ||
        sy_idleness_may_become_idle(&core->idleness) ||
        sy_cross_check_excuses(&core->guard.cross_check, who->learner)) {
        return; /* Nothing that this learner could change is the cause. */
    }
    uint8_t moments = core->peers.members[who->member].handover.moments;
    if ((moments == DL_ORIGIN_FRESH || moments == DL_ORIGIN_SKIPPED) && own->fresh_pushes < mean_length(core)) {
        own->fresh_pushes++; /* On a settled model, its first pushes are several times as long as later ones. */
        return;
    }
    own->pushes = DL_MIN(own->pushes + 1, mean_length(core));
    own->kept += (kept_of(core, local, who) - own->kept) / own->pushes;
    own->is_held_back = own->pushes == mean_length(core) && own->kept < (own->is_held_back ? KEPT_ENOUGH : KEPT_LOW);
    if (own->is_held_back && !own->is_logged) {
        char text[DL_WIRE_TEXT_MAX];
        own->is_logged = true;
        describe(core, who->member, text, sizeof text);
        sy_queue_note(&core->queue, true, "%s", text);
    }
}

void sy_influence_count(struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    double total = 0;
    for (uint32_t k = 0; k < round->participant_count; k++) {
        total += round->participants[k].weight;
    }
    if (!(total > 0 && isfinite(total))) {
        return;
    }
    core->weighed_rounds = DL_MIN(core->weighed_rounds + 1, mean_length(core));
    for (uint32_t m = 0; m < core->roster.end; m++) {
        struct sy_influence *own = &core->conduct[m].influence;
        own->weight_share *= sy_is_idle(&core->idleness, m) ? 0 : 1 - 1.0 / core->weighed_rounds;
        own->is_absent = !sy_is_training(&core->roster.members[m]);
    }
    for (const struct sy_participant *who = round->participants; who < round->participants + round->participant_count;
         who++) {
        core->conduct[who->member].influence.weight_share += who->weight / total / core->weighed_rounds;
        follow_limits(core, local, who);
    }
    core->present_share = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        core->present_share += core->conduct[m].influence.is_absent ? 0 : core->conduct[m].influence.weight_share;
    }
}

void sy_influence_succeed(struct sy_core *core, uint32_t m)
{
    struct sy_influence *own = &core->conduct[m].influence;
    own->is_absent = true;
    for (uint32_t k = 0; k < core->roster.end; k++) {
        const struct sy_member *other = &core->roster.members[k];
        if (k != m && other->role == DL_ROLE_LEARNER && other->learner == core->roster.members[m].learner) {
            struct sy_influence *earlier = &core->conduct[k].influence;
            own->weight_share += earlier->weight_share;
            own->is_absent = own->is_absent && (earlier->is_absent || earlier->weight_share == 0);
            *earlier = (struct sy_influence){.is_absent = true};
        }
    }
}

double sy_influence_share(const struct sy_core *core, uint32_t m)
{
    const struct sy_influence *own = &core->conduct[m].influence;
    return core->present_share > 0 && !own->is_absent ? own->weight_share / core->present_share : NAN;
}

void sy_core_limit_warning(const struct sy_core *core, char *text, size_t size)
{
    for (uint32_t m = 0; m < core->roster.end && text[0] == 0 && !core->shard.finishing; m++) {
        if (sy_is_training(&core->roster.members[m]) && core->conduct[m].influence.is_held_back) {
            describe(core, m, text, size);
        }
    }
}
