/* Compares each learner's pushes with its own earlier ones (idleness.h). */
#include "syncer/core/trust/idleness.h"

#include <stdio.h>

#include "common/mem.h"
#include "common/merged_share.h"

#define USUAL_SYNCS 8.0
#define USUAL_SYNCS_DROPPED 32.0
#define STILL_SHARE 0.05 /* Schedules commonly drop to a tenth. */
#define IDLE_SHARE 0.005 /* Some drop to a hundredth, and a fast learner's does so first. */
#define FALLEN_SHARE 0.3 /* Without a gradient, weight decay alone can make pushes of almost this share. */
#define ZERO_SHARE 1e-3  /* Error feedback repeats a little of the last real push. */
#define ROUNDING 1e-8    /* A share of the weights' norm. */
/* Pushes have faded if they took so many syncs from FADING_SHARE to DROPPED_SHARE of the usual size. Below that, the
 * rest of a quantization error can take long to fade too. */
#define FADING_SYNCS 3u
#define FADING_SHARE 0.5
#define DROPPED_SHARE 0.2
#define RESIDUAL_SYNCS 16u /* So long may error feedback take to fall from STILL_SHARE to IDLE_SHARE. */
#define SURGE 2.0
#define NAMED_SYNCS 4u
#define NAMED_SYNCS_FIRST 16u /* For a learner that has never moved, whose rate may begin at zero. */

void sy_idleness_assign(struct sy_idleness *idleness, uint32_t m)
{
    struct sy_push_sizes *who = &idleness->members[m];
    *who = (struct sy_push_sizes){.squares = who->squares};
    for (uint32_t i = 0; i < idleness->roster->shard->fragment_count; i++) {
        who->squares[i] = -1;
    }
}

/* Returns a negative number until every fragment was pushed. */
static double size_of(const struct sy_push_sizes *who, uint32_t fragments)
{
    double sum = 0;
    for (uint32_t i = 0; i < fragments; i++) {
        if (who->squares[i] < 0) {
            return -1;
        }
        sum += (double)who->squares[i];
    }
    return sqrt(sum);
}

static bool has_faded(const struct sy_push_sizes *who, uint32_t fragments)
{
    return who->fading >= FADING_SYNCS * fragments && who->fallen_from == 0;
}

bool sy_idleness_measure(struct sy_idleness *idleness, uint32_t m, const struct sy_idleness_push *push)
{
    struct sy_push_sizes *who = &idleness->members[m];
    uint32_t fragments = idleness->roster->shard->fragment_count;
    double norm = push->norm > ROUNDING * push->first_norm ? fmin(push->norm, 1e15) : 0;
    who->squares[push->local] = (float)(norm * norm / DL_MAX(push->steps, 1u));
    who->size = size_of(who, fragments);
    if (who->size < 0) {
        return false;
    }
    who->fallen_from = who->fallen_from > 0 || who->size < FALLEN_SHARE * who->usual ? push->fallen_from : 0;
    who->is_zero = who->size <= ZERO_SHARE * who->usual;
    bool is_still = who->size <= STILL_SHARE * who->usual || who->fallen_from > 0;
    bool surges = who->usual > 0 && who->size > SURGE * who->usual;
    who->still = is_still ? DL_MIN(who->still + 1, UINT32_MAX - 1) : 0;
    who->still_steps = is_still ? who->still_steps + (double)push->steps / fragments : 0;
    bool has_dropped = who->size < DROPPED_SHARE * who->usual;
    if (!has_dropped) {
        who->fading = who->size < FADING_SHARE * who->usual ? who->fading + 1 : 0;
    }
    /* A size that all have dropped to becomes the usual one. */
    if (!is_still || (!who->is_idle && !who->is_zero)) {
        double pushes = (has_dropped ? USUAL_SYNCS_DROPPED : USUAL_SYNCS) * fragments;
        double change = (fmin(who->size, SURGE * SURGE * who->usual) - who->usual) / pushes;
        who->usual = who->usual > 0 ? who->usual + change : who->size;
    }
    return surges;
}

/* The size of the smallest move, or 0. A learner that is not trusted could pretend to move while a schedule rests the
 * others, so those count only as a majority. */
static double least_move(const struct sy_idleness *idleness)
{
    const struct sy_roster *roster = idleness->roster;
    double least = INFINITY;
    uint32_t movers = 0;
    bool is_believed = false;
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        const struct sy_push_sizes *who = &idleness->members[m];
        if (sy_is_training(member) && !sy_is_rejected(roster, member) && who->still == 0 && who->size > 0) {
            least = fmin(least, who->size);
            movers++;
            is_believed = is_believed || sy_is_trusted(roster, member->learner);
        }
    }
    return is_believed || 2 * movers > sy_roster_training(roster) ? least : 0;
}

static bool has_lasted(const struct sy_idleness *idleness, const struct sy_push_sizes *who)
{
    uint32_t syncs = who->usual > 0 ? NAMED_SYNCS : NAMED_SYNCS_FIRST,
             fragments = idleness->roster->shard->fragment_count;
    return who->still >= syncs * fragments &&
           who->still_steps >= (double)syncs * sy_steady_interval(idleness->links) / 4 && !has_faded(who, fragments);
}

static const char *cause_of(const struct sy_push_sizes *who)
{
    return who->fallen_from > 0
               ? "its loss has fallen to next to nothing, so check its data and labels"
               : "its gradients are zero, or its optimizer skips every step, as after gradients that are "
                 "not finite; unless its data explain that, check its log and its learning rate";
}

static void describe(const struct sy_idleness *idleness, uint32_t m, uint32_t others, char *text, size_t size)
{
    char more[48] = "";
    if (others > 0) {
        snprintf(more, sizeof more, "; %u learners are affected", others + 1);
    }
    snprintf(text, size, "learner %u " DL_WARNING_IDLE ", and has neither weight nor tokens: %s%s",
             idleness->roster->members[m].learner, cause_of(&idleness->members[m]), more);
}

void sy_idleness_decide(struct sy_idleness *idleness, bool is_training_over)
{
    const struct sy_roster *roster = idleness->roster;
    if (is_training_over) { /* The last pushes are short, and the verdicts must outlast the learners. */
        for (uint32_t m = 0; m < roster->end; m++) {
            idleness->members[m].is_idle = idleness->members[m].is_idle && idleness->members[m].still > 0;
        }
        return;
    }
    double least = least_move(idleness);
    bool are_all_zero = true, has_any_lasted = false;
    for (uint32_t m = 0; m < roster->end; m++) {
        struct sy_push_sizes *who = &idleness->members[m];
        bool trains = sy_is_training(&roster->members[m]), was_named = who->is_named;
        who->is_idle = trains && who->still > 0 && least > 0 &&
                       (who->size <= fmin(IDLE_SHARE * who->usual, STILL_SHARE * least) || who->fallen_from > 0);
        who->is_named = who->is_idle && has_lasted(idleness, who);
        are_all_zero = are_all_zero && (!trains || (who->still > 0 && who->is_zero) || who->size < 0);
        has_any_lasted = has_any_lasted || (trains && has_lasted(idleness, who));
        if (who->is_named && !was_named) {
            char text[DL_WIRE_TEXT_MAX];
            describe(idleness, m, 0, text, sizeof text);
            sy_queue_note(roster->shard->queue, true, "%s", text);
        }
    }
    bool has_stopped = are_all_zero && has_any_lasted;
    if (has_stopped && !idleness->has_stopped) { /* One shard of several may hold only frozen layers. */
        sy_queue_note(roster->shard->queue, roster->shard->spec->syncer.shards == 1,
                      "no learner's pushes change this shard's weights any more");
    }
    idleness->has_stopped = has_stopped;
}

bool sy_idleness_may_become_idle(const struct sy_idleness *idleness)
{
    uint32_t pushes = RESIDUAL_SYNCS * idleness->roster->shard->fragment_count;
    for (uint32_t m = 0; m < idleness->roster->end; m++) {
        const struct sy_push_sizes *who = &idleness->members[m];
        if (sy_is_training(&idleness->roster->members[m]) && !who->is_idle && who->still > 0 && who->still < pushes) {
            return true;
        }
    }
    return false;
}

bool sy_idleness_has_mover(const struct sy_idleness *idleness)
{
    for (uint32_t m = 0; m < idleness->roster->end; m++) {
        if (sy_is_training(&idleness->roster->members[m]) && !sy_is_idle(idleness, m) &&
            !sy_is_rejected(idleness->roster, &idleness->roster->members[m])) {
            return true;
        }
    }
    return false;
}

bool sy_idleness_idle_text(const struct sy_idleness *idleness, char *text, size_t size)
{
    uint32_t count = 0, first = 0;
    for (uint32_t m = idleness->roster->end; m-- > 0;) {
        first = idleness->members[m].is_named ? m : first;
        count += idleness->members[m].is_named;
    }
    if (count > 0) {
        describe(idleness, first, count - 1, text, size);
    }
    return count > 0;
}
