/* Reads plans of disturbances, and says when each is due. */
#include "cli/chaos/chaos.h"

#include <errno.h>
#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/text/quantity.h"

#define FOR_SECONDS_MAX 1e7
#define MTBI_SECONDS_MIN 0.1

static const char *const names[OP_CHAOS_TYPE_COUNT] = {
    [OP_CHAOS_KILL] = "kill",           [OP_CHAOS_PAUSE] = "pause",
    [OP_CHAOS_SLOW] = "slow",           [OP_CHAOS_CUT] = "cut",
    [OP_CHAOS_THROTTLE] = "throttle",   [OP_CHAOS_KILL_SYNCER] = "kill-syncer",
    [OP_CHAOS_FULL_DISK] = "full-disk", [OP_CHAOS_NODE] = "node",
    [OP_CHAOS_JOIN] = "join",           [OP_CHAOS_LEAVE] = "leave",
};

const char *op_chaos_name(enum op_chaos_type type)
{
    return names[type];
}

/* "kill, pause, slow": the types of a set, for messages; with '+', as they are written in a plan. */
static const char *list_kinds(uint32_t set, const char *between, char *out, size_t size)
{
    size_t used = 0;
    out[0] = 0;
    for (int type = 0; type < OP_CHAOS_TYPE_COUNT && used < size; type++) {
        if (op_chaos_is((enum op_chaos_type)type, set)) {
            used += (size_t)snprintf(out + used, size - used, "%s%s", used > 0 ? between : "", names[type]);
        }
    }
    return out;
}

static enum dl_rc parse_type(const char *text, size_t length, uint32_t possible, enum op_chaos_type *type,
                             struct dl_err *err)
{
    for (int i = 0; i < OP_CHAOS_TYPE_COUNT; i++) {
        if (strlen(names[i]) == length && strncmp(names[i], text, length) == 0 &&
            op_chaos_is((enum op_chaos_type)i, possible)) {
            *type = (enum op_chaos_type)i;
            return DL_OK;
        }
    }
    char known[160];
    return dl_err_set(err, DL_EINVAL, "--chaos '%.60s': there is no such disturbance here, but %s", text,
                      list_kinds(possible, ", ", known, sizeof known));
}

/* --- a list by progress --- */

static enum dl_rc parse_action(const char *part, uint32_t possible, struct op_chaos_action *action, struct dl_err *err)
{
    *action = (struct op_chaos_action){0};
    const char *at = strchr(part, '@');
    if (at == NULL) {
        return dl_err_set(err, DL_EINVAL,
                          "--chaos '%s': write KIND@PERCENT%%, such as kill@35%%:2, or mtbi=10s for random times",
                          part);
    }
    enum dl_rc rc = parse_type(part, (size_t)(at - part), possible, &action->type, err);
    if (rc != DL_OK) {
        return rc;
    }
    char *end = NULL;
    double percent = strtod(at + 1, &end);
    bool is_number = at[1] >= '0' && at[1] <= '9'; /* Not "nan", not "0x1p3" from a sign or a blank. */
    if (!is_number || percent < 0 || percent > 100 || *end != '%' || (end[1] != 0 && end[1] != ':')) {
        return dl_err_set(err, DL_EINVAL, "--chaos '%s': after @ stands a percentage of the budget, 0%% to 100%%",
                          part);
    }
    action->at = percent / 100;
    action->lasts_seconds = op_chaos_is(action->type, OP_CHAOS_LASTING) ? OP_CHAOS_LIST_SECONDS : 0;
    if (end[1] == ':') {
        const char *digits = end + 2;
        errno = 0;
        unsigned long value = digits[0] >= '0' && digits[0] <= '9' ? strtoul(digits, &end, 10) : ULONG_MAX;
        if (errno != 0 || value > UINT32_MAX || *end != 0) {
            return dl_err_set(err, DL_EINVAL, "--chaos '%s': after : stands a number", part);
        }
        action->has_argument = true;
        action->argument = (uint32_t)value;
    }
    return DL_OK;
}

static enum dl_rc check_action(const struct op_chaos_action *action, const char *part, const struct dl_spec *spec,
                               struct dl_err *err)
{
    if (!action->has_argument) {
        return DL_OK;
    }
    bool is_scale = action->type == OP_CHAOS_JOIN || action->type == OP_CHAOS_LEAVE;
    if (is_scale && (action->argument == 0 || action->argument > spec->learners.max)) {
        return dl_err_set(err, DL_EINVAL, "--chaos '%s': a count of 1 to %u (learners.max)", part, spec->learners.max);
    }
    bool is_syncer = op_chaos_is(action->type, OP_CHAOS_OF_SYNCERS);
    if (is_syncer && action->argument >= spec->syncer.shards) {
        return dl_err_set(err, DL_EINVAL, "--chaos '%s': shards are 0 to %u", part, spec->syncer.shards - 1);
    }
    if (!is_scale && !is_syncer && action->argument >= spec->learners.max) {
        return dl_err_set(err, DL_EINVAL, "--chaos '%s': learner ids are 0 to %u (learners.max is %u)", part,
                          spec->learners.max - 1, spec->learners.max);
    }
    return DL_OK;
}

/* Stable insertion by time. */
static void insert(struct op_chaos *chaos, const struct op_chaos_action *action)
{
    uint32_t at = chaos->count++;
    while (at > 0 && chaos->actions[at - 1].at > action->at) {
        chaos->actions[at] = chaos->actions[at - 1];
        at--;
    }
    chaos->actions[at] = *action;
}

static enum dl_rc parse_list(char *text, const struct dl_spec *spec, uint32_t possible, struct op_chaos *chaos,
                             struct dl_err *err)
{
    if (spec == NULL || (spec->training.token_budget == 0 && spec->training.round_budget == 0)) {
        return dl_err_set(
            err, DL_EINVAL,
            "--chaos by percent needs a budget to measure progress by: set training.tokenBudget, or write "
            "mtbi=10s for random times");
    }
    possible |= 1u << OP_CHAOS_JOIN | 1u << OP_CHAOS_LEAVE;
    for (char *part; (part = strsep(&text, ",")) != NULL;) {
        if (chaos->count == OP_CHAOS_MAX) {
            return dl_err_set(err, DL_EINVAL, "--chaos takes at most %d actions", OP_CHAOS_MAX);
        }
        struct op_chaos_action action;
        enum dl_rc rc = parse_action(part, possible, &action, err);
        rc = rc == DL_OK ? check_action(&action, part, spec, err) : rc;
        if (rc != DL_OK) {
            return rc;
        }
        insert(chaos, &action);
    }
    return DL_OK;
}

/* --- at random times --- */

static double uniform(struct dl_rng *rng)
{
    return ((double)(dl_rng_u64(rng) >> 11) + 0.5) * 0x1p-53; /* Never 0, never 1. */
}

/* Draws the disturbance after the one at `after` seconds: times between them are exponential, as those between failures
 * of machines that do not know of each other. Each draws the same numbers, whatever becomes of it. */
static void draw_next(struct op_chaos *chaos, double after)
{
    uint32_t kinds = (uint32_t)__builtin_popcount(chaos->kinds);
    double wait = -log(uniform(&chaos->rng)) * chaos->mtbi_seconds;
    uint64_t kind = dl_rng_below(&chaos->rng, kinds);
    double lasts = DL_MIN(chaos->mtbi_seconds * (0.2 + 0.8 * uniform(&chaos->rng)), OP_CHAOS_LASTS_SECONDS_MAX);
    chaos->next = (struct op_chaos_action){.at = after + wait, .choice = dl_rng_u64(&chaos->rng)};
    for (int type = 0; type < OP_CHAOS_TYPE_COUNT; type++) {
        if (op_chaos_is((enum op_chaos_type)type, chaos->kinds) && kind-- == 0) {
            chaos->next.type = (enum op_chaos_type)type;
        }
    }
    chaos->next.lasts_seconds = op_chaos_is(chaos->next.type, OP_CHAOS_LASTING) ? lasts : 0;
}

static enum dl_rc parse_kinds(char *text, uint32_t possible, uint32_t *kinds, struct dl_err *err)
{
    *kinds = 0;
    for (char *part; (part = strsep(&text, "+")) != NULL;) {
        enum op_chaos_type type;
        enum dl_rc rc = parse_type(part, strlen(part), possible, &type, err);
        if (rc != DL_OK) {
            return rc;
        }
        *kinds |= 1u << type;
    }
    return DL_OK;
}

static enum dl_rc parse_seconds(const char *name, const char *text, double least, double *out, struct dl_err *err)
{
    return dl_seconds_parse(text, out) && *out >= least && *out <= FOR_SECONDS_MAX
               ? DL_OK
               : dl_err_set(err, DL_EINVAL, "--chaos %s '%s': write a time such as 500ms, 10s, 3min or 2h", name, text);
}

static enum dl_rc parse_random(char *text, uint32_t possible, struct op_chaos *chaos, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && text != NULL) {
        bool is_beside = strncmp(text, "beside=", 7) == 0;
        char *value = is_beside ? text : strsep(&text, ","); /* A path may hold commas: it comes last. */
        const char *name = strsep(&value, "=");
        value = value != NULL ? value : (char[]){0};
        if (is_beside) {
            text = NULL;
            snprintf(chaos->beside, sizeof chaos->beside, "%s", value);
        } else if (strcmp(name, "mtbi") == 0) {
            rc = parse_seconds(name, value, MTBI_SECONDS_MIN, &chaos->mtbi_seconds, err);
        } else if (strcmp(name, "for") == 0) {
            rc = parse_seconds(name, value, 0, &chaos->for_seconds, err);
        } else if (strcmp(name, "seed") == 0) {
            rc = dl_whole_parse(value, UINT64_MAX, &chaos->seed)
                     ? DL_OK
                     : dl_err_set(err, DL_EINVAL, "--chaos seed '%s': write a number", value);
        } else if (strcmp(name, "kinds") == 0) {
            rc = parse_kinds(value, possible, &chaos->kinds, err);
        } else {
            rc = dl_err_set(err, DL_EINVAL, "--chaos '%.60s': there are mtbi=, for=, seed=, kinds= and beside=", name);
        }
    }
    return rc;
}

enum dl_rc op_chaos_parse(const char *text, const struct dl_spec *spec, uint32_t possible, struct op_chaos *out,
                          struct dl_err *err)
{
    DL_AUTO_FREE char *copy = strdup(text);
    DL_AUTO_FREE struct op_chaos *chaos = calloc(1, sizeof *chaos);
    if (copy == NULL || chaos == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for --chaos");
    }
    enum dl_rc rc;
    if (strncmp(text, "mtbi=", 5) == 0) {
        *chaos = (struct op_chaos){.is_random = true, .for_seconds = FOR_SECONDS_MAX, .seed = 1, .kinds = possible};
        rc = parse_random(copy, possible, chaos, err);
        dl_rng_init(&chaos->rng, chaos->seed, dl_rng_stream("chaos", 0, 0));
        if (rc == DL_OK) {
            draw_next(chaos, 0);
        }
    } else {
        rc = parse_list(copy, spec, possible, chaos, err);
    }
    if (rc == DL_OK) {
        *out = *chaos;
    }
    return rc;
}

void op_chaos_text(const struct op_chaos *chaos, char out[OP_CHAOS_TEXT_MAX])
{
    char kinds[160];
    snprintf(out, OP_CHAOS_TEXT_MAX, "mtbi=%.9gs,for=%.9gs,seed=%llu,kinds=%s%s%s", chaos->mtbi_seconds,
             chaos->for_seconds, (unsigned long long)chaos->seed, list_kinds(chaos->kinds, "+", kinds, sizeof kinds),
             chaos->beside[0] != 0 ? ",beside=" : "", chaos->beside);
}

/* --- when --- */

bool op_chaos_is_over(const struct op_chaos *chaos, double seconds)
{
    return chaos->is_random ? seconds >= chaos->for_seconds : chaos->done == chaos->count;
}

const struct op_chaos_action *op_chaos_take(struct op_chaos *chaos, double progress, double seconds)
{
    if (chaos->is_random) {
        if (seconds < chaos->next.at || chaos->next.at >= chaos->for_seconds) {
            return NULL;
        }
        chaos->taken = chaos->next;
        draw_next(chaos, chaos->taken.at);
        return &chaos->taken;
    }
    bool is_due = chaos->done < chaos->count && progress >= chaos->actions[chaos->done].at; /* Never with NaN. */
    return is_due ? &chaos->actions[chaos->done++] : NULL;
}
