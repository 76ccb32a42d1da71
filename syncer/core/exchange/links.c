/* Collects the measurements of the learners' links, and runs the tuner when they change (links.h). */
#include "syncer/core/exchange/links.h"

#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/wire/relay.h"
#include "syncer/merge/median.h"

#define RETUNE_SECONDS 1.0
#define WARNING_SECONDS 3600.0
#define HYSTERESIS 0.15          /* Smaller relative changes of a measurement do not change the plan. */
#define ASSUMED_STEP_SECONDS 1.0 /* Until a learner has reported a step. */
#define OUTAGE_TIMEOUTS 10
#define OUTAGE_INTERVALS 20.0       /* Damping leaves a fifth of the work after an outage of this length. */
#define OUTAGE_SECONDS_MAX 21600.0  /* Limits what a claimed step time can achieve. */
#define EXCHANGE_SECONDS_MAX 3600.0 /* The same for the claimed time of a snapshot and an update. */
#define DELIVERY_MARGIN 2.0
#define FASTEST 64.0      /* Times the typical speed. Limits how far a claimed step time can stretch the interval. */
#define MIRRORS_MAX 4     /* As long as the update stream can serve further learners. */
#define FEW_SLOW_LINKS 8u /* So many may all have one, if the stream cannot. */
#define MUCH_FASTER 2.0   /* Moving a mirror costs a whole model, so similar links keep what they have. */
#define ABOUT_AS_FAST 1.5 /* A learner whose steps take no more than so many of the pace counts as a whole one. */
#define SHARE_ROUNDS 4    /* Rounds of each fragment that a sy_share covers, */
#define SHARE_TRANSFERS_MIN 32u /* and its least length. */
#define SHARED_PUSHES 16.0      /* The length of that running mean. */

/* Mirrors multiply a site's downloads, and each change to or from them costs a whole model. So a site gets them only
 * once its link has been full for half of the rounds whose deltas are kept. A plan's `down_steps` include a reserve
 * of 50 %, which the site uses first. */
#define SITE_BACKLOG_ROUNDS (SY_STREAM_KEPT_MAX / 2.0)
#define SITE_OVERLOAD 1.35

/* Buffers are sent whole on the stream. */
static bool stream_suits(const struct sy_links *links)
{
    return dl_sync_streams(&links->shard->spec->sync) && links->work.buffer_elements < links->work.elements / 4;
}

/* While a learner does not know tails, all are planned as if fragments with buffers held nothing else. */
static void count_buffers(struct sy_links *links)
{
    bool has_tails = true;
    for (uint32_t m = 0; m < links->roster->end; m++) {
        has_tails &= !sy_is_learner(&links->roster->members[m]) || sy_knows_tails(&links->roster->members[m]);
    }
    links->work.buffer_elements = 0;
    for (uint32_t i = 0; i < links->shard->fragment_count; i++) {
        const struct dl_fragment *shape = &links->shard->fragments[i].shape;
        if (dl_fragment_has_buffers(shape)) {
            links->work.buffer_elements += shape->padded_elements - (has_tails ? shape->padded_weights : 0);
        }
    }
    links->mirrors_max = stream_suits(links) ? DL_MIN(links->mirrors_fit, (uint64_t)MIRRORS_MAX) : links->mirrors_fit;
}

void sy_links_set_layout(struct sy_links *links, const struct dl_layout *layout, uint64_t mirror_bytes_max)
{
    const struct sy_shard *shard = links->shard;
    sy_billing_set_layout(&links->billing, layout, shard->spec->syncer.shards);
    links->work.elements = 0;
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        links->work.elements += shard->fragments[i].shape.padded_elements;
    }
    links->mirrors_fit = mirror_bytes_max / DL_MAX(links->work.elements * sizeof(float), UINT64_C(1));
    count_buffers(links);
}

void sy_links_assign(struct sy_links *links, uint32_t m)
{
    links->members[m] = (struct sy_member_link){0};
}

void sy_links_find_billed(struct sy_links *links)
{
    const struct sy_roster *roster = links->roster;
    sy_billing_update(&links->billing, roster);
    links->work.budget_bytes_per_second =
        links->shard->spec->sync.traffic_budget * 1e9 / 3600 * links->billing.budget_share;
    links->is_billed = false;
    for (uint32_t m = 0; m < roster->end; m++) {
        if (sy_is_learner(&roster->members[m])) {
            links->members[m].measured.is_billed = sy_billing_covers(&links->billing, roster, m);
            links->is_billed |= links->members[m].measured.is_billed;
        }
    }
}

void sy_links_connect(struct sy_links *links, uint32_t m, uint64_t relay)
{
    const char *site = links->roster->members[m].site;
    links->members[m].relay = (struct sy_relay_link){.key = dl_hash64(site, strlen(site), relay)};
    const struct dl_sync_spec *sync = &links->shard->spec->sync;
    struct sy_link_plan *plan = &links->members[m].plan;
    if (plan->stride == 0 || !sy_is_adaptive(&links->roster->members[m])) {
        *plan = (struct sy_link_plan){.up = dl_sync_push_codec(sync), .down = dl_sync_version_codec(sync), .stride = 1};
    }
    sy_links_find_billed(links);
    sy_links_invalidate(links);
}

/* --- measurements --- */

static bool follow(double *planned, double measured)
{
    bool has_changed = fabs(measured - *planned) > HYSTERESIS * *planned;
    *planned = has_changed ? measured : *planned;
    return has_changed;
}

static void take_rate(struct sy_links *links, double *planned, double measured)
{
    bool is_first = *planned == 0;
    /* A syncer that sheds load is saturated in bursts, and a link's measurement lags behind them. */
    bool was_cpu_short = links->load.is_cpu_short || links->load.cpu_interval > 0;
    if (is_first ? links->load.is_cpu_short : was_cpu_short && measured < *planned) {
        return;
    }
    if (follow(planned, measured) && is_first) {
        sy_links_invalidate(links);
    }
}

static bool is_relayed(const struct sy_links *links, uint32_t m)
{
    const struct sy_member *member = &links->roster->members[m];
    return sy_is_learner(member) && (member->features & DL_FEATURE_RELAY) != 0;
}

static bool have_one_relay(const struct sy_links *links, uint32_t m, uint32_t other)
{
    return links->members[m].relay.key == links->members[other].relay.key && is_relayed(links, m) &&
           is_relayed(links, other);
}

void sy_links_heartbeat(struct sy_links *links, uint32_t m, const struct dl_wire_heartbeat *heartbeat)
{
    struct sy_member_link *link = &links->members[m];
    dl_meter_stamp(&link->up, links->shard->now_ns, heartbeat->sent_ns);
    take_rate(links, &link->measured.down_bytes_per_second, (double)heartbeat->down_bytes_per_second);
    (void)follow(&link->measured.exchange_seconds, fmin((double)heartbeat->exchange_ns / SY_NS, EXCHANGE_SECONDS_MAX));
    for (uint32_t other = 0; heartbeat->relay_bytes_per_second > 0 && other < links->roster->end; other++) {
        if (have_one_relay(links, m, other)) {
            take_rate(links, &links->members[other].relay.down_bytes_per_second,
                      (double)heartbeat->relay_bytes_per_second);
        }
    }
    if (heartbeat->down_offset_ns != 0) {
        double rtt = sy_seconds(heartbeat->down_offset_ns) + sy_seconds(dl_meter_offset_ns(&link->up));
        (void)follow(&link->measured.rtt_seconds, fmin(fmax(rtt, 0), links->shard->spec->sync.timeout_seconds));
    }
}

void sy_links_push_begins(struct sy_links *links, uint32_t m, uint64_t sent_ns)
{
    dl_meter_stamp(&links->members[m].up, links->shard->now_ns, sent_ns);
}

void sy_links_push_ends(struct sy_links *links, uint32_t m, uint64_t sent_ns, uint64_t bytes)
{
    struct sy_member_link *link = &links->members[m];
    if (dl_meter_transfer(&link->up, links->shard->now_ns, sent_ns, bytes)) {
        take_rate(links, &link->measured.up_bytes_per_second, link->up.bytes_per_second);
    }
}

static double share_window(const struct sy_links *links)
{
    return DL_MAX(SHARE_ROUNDS * links->shard->fragment_count, SHARE_TRANSFERS_MIN);
}

static void count_transfer(const struct sy_links *links, struct sy_share *share, double crossed)
{
    double kept = 1 - 1 / share_window(links);
    *share = (struct sy_share){.transfers = kept * share->transfers + 1, .crossed = kept * share->crossed + crossed};
}

bool sy_links_is_measured(const struct sy_links *links, const struct sy_share *share)
{
    return share->transfers > share_window(links) / 2;
}

bool sy_links_announce(const struct sy_links *links)
{
    return links->work.elements >= (uint64_t)DL_RELAY_ELEMENTS_MIN * links->shard->fragment_count;
}

void sy_links_download(struct sy_links *links, uint32_t m, enum sy_download what)
{
    struct sy_relay_link *relay = &links->members[m].relay;
    switch (what) {
    case SY_DOWNLOAD_SENT: count_transfer(links, &relay->updates, 1); break;
    case SY_DOWNLOAD_SUPPLIED: relay->updates.crossed++; break;
    case SY_DOWNLOAD_RELAYED:
    case SY_DOWNLOAD_RELAYED_SHORT_OF_MEMORY:
        count_transfer(links, &relay->updates, 0);
        relay->lacks_memory = what == SY_DOWNLOAD_RELAYED_SHORT_OF_MEMORY;
        break;
    }
}

void sy_links_push_shared(struct sy_links *links, uint32_t m, uint32_t summands)
{
    count_transfer(links, &links->members[m].relay.pushes, 1.0 / summands);
    double *shared = &links->members[m].measured.shared;
    *shared += (1 - 1.0 / summands - *shared) / SHARED_PUSHES;
}

/* --- limits that follow from them --- */

int64_t sy_links_outage_ns(const struct sy_links *links, uint32_t m)
{
    bool keeps_work = m != SY_NO_MEMBER && sy_is_adaptive(&links->roster->members[m]);
    double step_seconds = keeps_work ? links->reports->members[m].speed_seconds : 0;
    double useful_seconds = fmin(OUTAGE_INTERVALS * sy_steady_interval(links) * step_seconds, OUTAGE_SECONDS_MAX);
    return sy_ns(fmax(OUTAGE_TIMEOUTS * links->shard->spec->sync.timeout_seconds, useful_seconds));
}

/* A mirror outlasts a lost connection for as long as the learner's data lease does. */
bool sy_links_has_mirror(const struct sy_links *links, uint32_t m)
{
    const struct sy_member *member = &links->roster->members[m];
    return links->members[m].plan.down > DL_CODEC_BF16 && !links->members[m].plan.on_stream &&
           (member->connected || (links->shard->now_ns - member->left_ns < sy_links_outage_ns(links, m) &&
                                  sy_roster_may_return(links->roster, m)));
}

/* The learner reports its own bandwidth, so a link counts as no slower than one that can carry the job. */
double sy_links_delivery_seconds(const struct sy_links *links, uint32_t m)
{
    double rate = links->members[m].measured.down_bytes_per_second;
    if (rate <= 0) {
        return 0;
    }
    double least = sy_tune_needed_bandwidth(&links->shard->spec->sync, &links->work) / SY_SLOWEST_INTERVALS;
    return DELIVERY_MARGIN * (double)(links->work.elements * sizeof(float)) / fmax(rate, least);
}

/* A fast minority shortens the steps that the interval counts, but not the time for which the others' work keeps. */
double sy_links_longest_interval(const struct sy_links *links)
{
    return SY_SLOWEST_INTERVALS * links->shard->spec->sync.interval *
           (links->speedup > ABOUT_AS_FAST ? links->speedup : 1);
}

/* --- plans --- */

static void adopt_plan(struct sy_links *links, uint32_t m, const struct sy_link_plan *plan)
{
    const struct sy_shard *shard = links->shard;
    const struct sy_member *member = &links->roster->members[m];
    struct sy_member_link *link = &links->members[m];
    link->plan = *plan;
    link->plan.is_too_slow &= member->trained && links->reports->members[m].step_seconds > 0;
    link->plan.is_too_slow &= !shard->spec->sync.tuned.interval || plan->steps > sy_links_longest_interval(links);
    if (link->plan.is_too_slow && shard->now_ns >= link->warning_ns) {
        link->warning_ns = shard->now_ns + sy_ns(WARNING_SECONDS);
        sy_queue_note(shard->queue, true,
                      "link cannot carry the job learner=%u up_mbit=%.3g down_mbit=%.3g needed_mbit=%.3g: it exchanges "
                      "only every %.0f steps; use a faster link or more tokens per step",
                      member->learner, link->measured.up_bytes_per_second * 8e-6,
                      link->measured.down_bytes_per_second * 8e-6,
                      sy_tune_needed_bandwidth(&shard->spec->sync, &links->work) * 8e-6, plan->steps);
    }
}

static double measured_rate(const struct sy_link *link)
{
    return link->down_bytes_per_second > 0 ? link->down_bytes_per_second : link->up_bytes_per_second;
}

/* A joiner is sent the model before its link is measured. It is assumed to have the best link known. */
static double assumed_rate(const struct sy_links *links)
{
    double rate = 0;
    for (uint32_t m = 0; m < links->roster->end; m++) {
        rate =
            sy_is_learner(&links->roster->members[m]) ? fmax(rate, measured_rate(&links->members[m].measured)) : rate;
    }
    return rate;
}

struct group { /* The learners that are planned together. Each array is in the order of the tuner's inputs. */
    uint32_t count;
    uint32_t members[DL_SPEC_LEARNERS_MAX];
    uint32_t sharers[DL_SPEC_LEARNERS_MAX]; /* The learners that share its relay's deltas, with itself; 0: none do. */
    uint32_t by_need[DL_SPEC_LEARNERS_MAX]; /* Indices of the inputs, the slowest link first. */
};

static double rate_or_unlimited(const struct sy_link *link)
{
    return measured_rate(link) > 0 ? measured_rate(link) : INFINITY;
}

static void sort_by_need(const struct sy_links *links, struct group *group)
{
    for (uint32_t k = 0; k < group->count; k++) {
        double rate = rate_or_unlimited(&links->inputs[k]);
        uint32_t at = k;
        for (; at > 0 && rate_or_unlimited(&links->inputs[group->by_need[at - 1]]) > rate; at--) {
            group->by_need[at] = group->by_need[at - 1];
        }
        group->by_need[at] = k;
    }
}

/* The median of the measured rates of a relay's learners; 0: there is none. */
static double typical_rate(const struct sy_links *links, uint32_t m, bool is_up)
{
    uint32_t count = 0;
    for (uint32_t other = 0; other < links->roster->end; other++) {
        const struct sy_link *link = &links->members[other].measured;
        double rate = is_up ? link->up_bytes_per_second : link->down_bytes_per_second;
        if (rate > 0 && have_one_relay(links, m, other)) {
            links->shard->scratch[count++] = rate;
        }
    }
    return count > 0 ? sy_select(links->shard->scratch, count, count / 2) : 0;
}

/* Gives the learners of input `k`'s relay the same link, and so the same codecs and turns, without which their pushes
 * could not be added up. They are planned on the stream first, also if they have mirrors now. */
static void share_link(struct sy_links *links, struct group *group, uint32_t k)
{
    uint32_t m = group->members[k], sharers = 0;
    double down = 0;
    for (uint32_t other = 0; other < links->roster->end; other++) {
        if (have_one_relay(links, m, other)) {
            sharers++;
            down = fmax(down, links->members[other].relay.down_bytes_per_second);
        }
    }
    double up = typical_rate(links, m, true);
    down = down > 0 ? down : typical_rate(links, m, false);
    for (uint32_t i = k; sharers > 1 && i < group->count; i++) {
        if (have_one_relay(links, m, group->members[i])) {
            struct sy_link *input = &links->inputs[i];
            group->sharers[i] = sharers;
            input->up_bytes_per_second = up;
            input->down_bytes_per_second = down;
            input->is_streaming = links->inputs[k].is_streaming;
            input->may_mirror = false;
        }
    }
}

static void share_links(struct sy_links *links, struct group *group)
{
    bool shares = stream_suits(links) && sy_links_announce(links);
    for (uint32_t k = 0; shares && k < group->count; k++) {
        if (group->sharers[k] == 0 && is_relayed(links, group->members[k])) {
            share_link(links, group, k);
        }
    }
}

static uint64_t count_mirrors(const struct sy_links *links)
{
    uint64_t mirrors = 0;
    for (uint32_t m = 0; m < links->roster->end; m++) {
        mirrors += sy_links_has_mirror(links, m);
    }
    return mirrors;
}

/* Denies a mirror to the fastest of the links that ask for one, if too few are left. Returns whether it did. */
static bool ration_mirrors(struct sy_links *links, const struct group *group, uint64_t mirrors)
{
    bool is_denied = false;
    for (uint32_t i = 0; i < group->count; i++) {
        uint32_t k = group->by_need[i], m = group->members[k];
        const struct sy_link_plan *plan = &links->outputs[k];
        if (sy_links_has_mirror(links, m) || !sy_is_adaptive(&links->roster->members[m])) {
            continue;
        }
        if (plan->down > DL_CODEC_BF16 && !plan->on_stream && mirrors++ >= links->mirrors_max) {
            links->inputs[k].may_mirror = false;
            is_denied = true;
        }
    }
    return is_denied;
}

/* Whether a learner whose relay's link has this `load` on the stream is to have a mirror. */
static bool site_needs_mirror(struct sy_links *links, uint32_t m, double load, uint32_t interval)
{
    int64_t *since_ns = &links->members[m].relay.overloaded_ns, now_ns = links->shard->now_ns;
    *since_ns = load <= SITE_OVERLOAD ? 0 : *since_ns != 0 ? *since_ns : now_ns;
    if (sy_links_has_mirror(links, m)) {
        return load > 1;
    }
    return *since_ns != 0 && sy_seconds(now_ns - *since_ns) > SITE_BACKLOG_ROUNDS * interval * links->work.pace_seconds;
}

/* Whether the link can do without a mirror at an interval of `steps`, if it uses its reserve. */
static bool can_follow(const struct sy_link_plan *plan, double steps)
{
    return !plan->on_stream || plan->down_steps <= SITE_OVERLOAD * steps;
}

/* The learner with the fastest link among those that have a mirror to themselves; or SY_NO_MEMBER. */
static uint32_t fastest_with_mirror(const struct sy_links *links)
{
    uint32_t best = SY_NO_MEMBER;
    for (uint32_t m = 0; m < links->roster->end; m++) {
        if (sy_is_training(&links->roster->members[m]) && sy_links_has_mirror(links, m) && !is_relayed(links, m) &&
            (best == SY_NO_MEMBER ||
             rate_or_unlimited(&links->members[m].measured) > rate_or_unlimited(&links->members[best].measured))) {
            best = m;
        }
    }
    return best;
}

/* Frees a mirror for input `k`, if a link that needs it less has one. The interval may grow to `longest` for that. */
static bool take_mirror(struct sy_links *links, const struct group *group, uint32_t k, double longest)
{
    uint32_t holder = group->sharers[k] == 0 ? fastest_with_mirror(links) : SY_NO_MEMBER;
    if (holder == SY_NO_MEMBER) {
        return false;
    }
    struct sy_link link = links->members[holder].measured;
    struct sy_link_plan without;
    link.may_mirror = false;
    (void)sy_tune(&links->shard->spec->sync, &links->work, &link, 1, &without);
    double margin = can_follow(&links->outputs[k], longest) ? MUCH_FASTER : 1 + HYSTERESIS;
    if (!can_follow(&without, longest) || rate_or_unlimited(&link) <= margin * rate_or_unlimited(&links->inputs[k])) {
        return false;
    }
    links->members[holder].plan.on_stream = without.on_stream;
    links->members[holder].plan.down = without.on_stream ? links->tuning.stream : without.down;
    for (uint32_t i = 0; i < group->count; i++) {
        links->inputs[i].may_mirror &= group->members[i] != holder;
    }
    return true;
}

/* A link that cannot carry every delta at the job's interval would fall behind the stream for good, and then get whole
 * versions. So it gets a mirror after all, if one fits and slow links are few, or else that of a faster link. More
 * would make memory grow with the fleet, so the interval waits for the other links, joiners too, if that lets them
 * follow. Returns whether to plan again. */
static bool add_mirrors(struct sy_links *links, const struct group *group, uint32_t interval)
{
    uint64_t mirrors = count_mirrors(links), slow = 0;
    for (uint32_t m = 0, k = 0; m < links->roster->end; m++) {
        bool is_planned = k < group->count && group->members[k] == m;
        slow += is_planned ? links->outputs[k++].is_slow
                           : sy_is_learner(&links->roster->members[m]) && links->members[m].plan.is_slow;
    }
    uint64_t most =
        DL_MAX(links->mirrors_max, slow <= FEW_SLOW_LINKS ? DL_MIN(links->mirrors_fit, (uint64_t)FEW_SLOW_LINKS) : 0);
    for (uint32_t k = 0; k < group->count; k++) {
        const struct sy_link_plan *plan = &links->outputs[k];
        mirrors += plan->down > DL_CODEC_BF16 && !plan->on_stream && !sy_links_has_mirror(links, group->members[k]);
    }
    const struct dl_sync_spec *sync = &links->shard->spec->sync;
    bool is_majority = 2 * slow > links->roster->connected && sync->tuned.interval;
    double longest = fmax(is_majority ? sy_links_longest_interval(links) : sync->interval, interval);
    bool is_added = false;
    for (uint32_t i = 0; i < group->count; i++) {
        uint32_t k = group->by_need[i], m = group->members[k], sharers = group->sharers[k];
        const struct sy_link_plan *plan = &links->outputs[k];
        /* A mirror does nothing for a site whose pushes are the limit. */
        double steps = sharers > 0 ? plan->down_steps : plan->busy_steps;
        double load = plan->on_stream && plan->is_slow ? steps / interval : 0;
        bool is_needed = sharers > 0 ? site_needs_mirror(links, m, load, interval) : load > 1;
        bool is_granted = is_needed && (sy_links_has_mirror(links, m) || mirrors++ < most);
        bool gets_whole_fragments = plan->is_slow && !plan->on_stream && plan->down == DL_CODEC_BF16;
        if (is_granted || ((is_needed || gets_whole_fragments) && take_mirror(links, group, k, longest))) {
            is_added = links->inputs[k].may_mirror = true;
            links->inputs[k].down_bytes_per_second /= DL_MAX(sharers, 1u);
        } else if (load > 0 && (is_needed || slow > FEW_SLOW_LINKS) && can_follow(plan, longest)) {
            links->work.stream_interval = fmax(links->work.stream_interval, fmin(plan->steps, longest));
        }
    }
    return is_added || links->work.stream_interval > interval;
}

/* Plans the learners that train, which set the job's pace, or those that are still joining. */
static struct sy_tuning plan_group(struct sy_links *links, bool trained)
{
    const struct sy_roster *roster = links->roster;
    const struct dl_sync_spec *sync = &links->shard->spec->sync;
    uint64_t mirrors = count_mirrors(links);
    count_buffers(links);
    struct group group = {0};
    for (uint32_t m = 0; m < roster->end; m++) {
        if (sy_is_learner(&roster->members[m]) && roster->members[m].trained == trained) {
            struct sy_link *input = &links->inputs[group.count];
            *input = links->members[m].measured;
            /* A learner that is on the stream stays there, since a mirror would begin with a whole fragment. */
            const struct sy_link_plan *plan = &links->members[m].plan;
            bool is_settled = trained && plan->on_stream && plan->is_slow;
            input->may_mirror = (mirrors < links->mirrors_max && !is_settled) || sy_links_has_mirror(links, m);
            input->is_streaming = trained && plan->on_stream && !plan->is_slow;
            group.members[group.count++] = m;
        }
    }
    share_links(links, &group);
    const uint32_t count = group.count, *members = group.members;
    double assumed = trained ? 0 : assumed_rate(links);
    for (struct sy_link *input = links->inputs; input < links->inputs + count; input++) {
        input->down_bytes_per_second = measured_rate(input) == 0 ? assumed : input->down_bytes_per_second;
    }
    sort_by_need(links, &group);
    struct sy_tuning tuning = sy_tune(sync, &links->work, links->inputs, count, links->outputs);
    if (ration_mirrors(links, &group, mirrors)) {
        tuning = sy_tune(sync, &links->work, links->inputs, count, links->outputs);
    }
    uint32_t interval = trained ? tuning.interval : links->tuning.interval;
    if (sy_roster_training(roster) > 0 && add_mirrors(links, &group, interval)) {
        tuning = sy_tune(sync, &links->work, links->inputs, count, links->outputs);
    }
    for (uint32_t k = 0; k < count; k++) {
        struct sy_link_plan *plan = &links->outputs[k];
        if (!sy_is_adaptive(&roster->members[members[k]])) {
            tuning.overlap = sync->overlap; /* This learner loses the steps that it takes meanwhile. */
            continue;
        }
        adopt_plan(links, members[k], plan);
    }
    return tuning;
}

/* The step time of the quorum's fastest learners, which make rounds due. Where it must be `is_proven`, a learner counts
 * as typical until its speed is steady, and an untrusted one as no faster than its pushes have shown. */
static double pace_seconds(const struct sy_links *links, double typical, bool is_proven)
{
    const struct sy_roster *roster = links->roster;
    double *seconds = links->shard->scratch;
    uint32_t count = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_report *report = &links->reports->members[m];
        uint32_t learner = roster->members[m].learner;
        if (sy_is_training(&roster->members[m]) && report->speed_seconds > 0) {
            double most = !is_proven || sy_is_trusted(roster, learner)
                              ? FASTEST
                              : sy_guard_speed(&roster->guard->learners[learner], links->shard->spec->sync.trust);
            bool is_known = !is_proven || report->speed_steps >= SY_SPEED_STEPS_MIN;
            seconds[count++] = is_known ? fmax(report->speed_seconds, typical / most) : typical;
        }
    }
    return count > 0 ? sy_select(seconds, count, DL_MIN(DL_MAX(roster->quorum, 1u), count) - 1) : typical;
}

uint32_t sy_links_learners_at_pace(const struct sy_links *links)
{
    double missing = 0, pace = ABOUT_AS_FAST * links->work.step_seconds;
    for (uint32_t m = 0; links->speedup > ABOUT_AS_FAST && m < links->roster->end; m++) {
        double seconds = links->reports->members[m].speed_seconds;
        missing += sy_is_training(&links->roster->members[m]) && seconds > pace ? 1 - pace / seconds : 0;
    }
    return links->roster->connected - (uint32_t)missing;
}

bool sy_links_span_sites(const struct sy_links *links)
{
    const struct sy_roster *roster = links->roster;
    for (uint32_t m = 0; roster->had_remote && m < roster->end; m++) {
        if (sy_is_learner(&roster->members[m]) && roster->is_remote[roster->members[m].learner]) {
            return true;
        }
    }
    return false;
}

void sy_links_invalidate(struct sy_links *links)
{
    links->retune_ns = 0;
}

bool sy_links_are_due(const struct sy_links *links, uint32_t interval)
{
    return dl_sync_is_adaptive(&links->shard->spec->sync) &&
           (links->shard->now_ns >= links->retune_ns || interval != links->work.interval);
}

void sy_links_tune(struct sy_links *links, uint32_t interval, double sync_seconds, bool may_be_fine_tuning)
{
    double typical = sy_typical_speed_seconds(links->reports); /* The steadier estimate, once there is one. */
    typical = typical > 0 ? typical : sy_typical_step_seconds(links->reports);
    typical = typical > 0 ? typical : ASSUMED_STEP_SECONDS;
    double pace = pace_seconds(links, typical, true);
    (void)follow(&links->work.step_seconds, fabs(pace - typical) > HYSTERESIS * typical ? pace : typical);
    links->speedup = typical / links->work.step_seconds;
    links->retune_ns = links->shard->now_ns + sy_ns(RETUNE_SECONDS);
    links->work.pace_seconds = pace_seconds(links, typical, false); /* Hysteresis could exceed the traffic budget. */
    links->work.fragments = links->shard->fragment_count;
    links->work.sync_seconds = sync_seconds;
    links->work.interval = interval;
    links->work.may_be_fine_tuning = may_be_fine_tuning;
    links->work.quorum = links->roster->quorum;
    links->work.cpu_interval = links->load.cpu_interval;
    (void)follow(&links->work.shared_bytes_per_second, sy_load_shared_rate(&links->load, links->roster->connected));
    (void)follow(&links->work.disk_bytes_per_second, sy_load_disk_rate(&links->load));
    sy_links_find_billed(links);
    links->work.stream_interval = 0;
    (void)plan_group(links, false);
    links->tuning = plan_group(links, true);
}
