/* Pulls and stores the initial weights (seed.h).
 *
 * All fragments come from the same learner. When it is lost before all are stored, the next one is asked for all of
 * them; what the first had stored is stored again as the next version, and before any fragment that has none yet: so
 * the state is complete (no fragment at version 0) only when it is of one piece, also after a restart in between.
 * Nobody is sent any of it before it is complete.
 *
 * Once it is stored the job's tensors and its beginning are settled. So in a job of three learners or more the first
 * one does not settle them alone: its state waits a little until a second learner has joined with the same tensors.
 * With sync.trust open that would help little, and learner 0 settles them, which belongs to the job's owner.
 *
 * After a failover the same steps fetch the trained weights, from a learner that has them. */
#include "syncer/core/rounds/seed.h"

#include "common/mem.h"
#include "syncer/core/rounds/closing.h"
#include "syncer/core/rounds/pulls.h"

#define ASK_AGAIN_SECONDS 1.0
#define IDLE_TIMEOUTS 2.0

/* How long a seeder may go without a fragment more before the next one has its turn. While data come it is long, since
 * a fragment may be large and the link slow (one that stalls is closed by the shell): learners wait for their first
 * state for joinTimeoutSeconds, and half of it leaves time for another seeder. One that sends nothing, or nothing of
 * use, does not hold up the others. */
static int64_t patience_ns(const struct sy_core *core)
{
    double longest = core->shard.spec->sync.join_timeout_seconds / 2;
    bool comes = false;
    if (core->seed.is_wrong) {
        return 0;
    }
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        comes = comes || core->rounds.at[i].answers[core->seed.member].state == SY_ANSWER_ANNOUNCED;
    }
    bool is_good = comes && !core->seed.is_refused;
    return sy_ns(is_good ? longest : DL_MIN(longest, IDLE_TIMEOUTS * core->shard.spec->sync.timeout_seconds));
}

static bool is_open(const struct sy_core *core)
{
    return core->shard.spec->sync.trust == DL_TRUST_OPEN;
}

static int64_t elected_until_ns(const struct sy_core *core)
{
    return core->shard.started_ns + sy_ns(core->shard.spec->sync.timeout_seconds);
}

static bool may_seed(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->roster.members[m];
    if (core->shard.first_version == 0) {
        return sy_is_learner(member) && (!is_open(core) || member->learner == DL_OWNERS_LEARNER);
    }
    bool awaits_elected = core->seed.generation == 0 && core->shard.now_ns < elected_until_ns(core);
    return sy_is_training(member) && !core->exchange.members[m].cycles[0].must_reset &&
           !(is_open(core) && core->roster.is_remote[member->learner]) &&
           (!awaits_elected || member->nonce == core->seed.elected_nonce);
}

/* The next in order of admission, so that everyone has a turn. */
static uint32_t candidate(const struct sy_core *core)
{
    uint32_t first = SY_NO_MEMBER, next = SY_NO_MEMBER;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        if (!may_seed(core, m)) {
            continue;
        }
        if (first == SY_NO_MEMBER || member->admission < core->roster.members[first].admission) {
            first = m;
        }
        if (member->admission > core->seed.last_admission &&
            (next == SY_NO_MEMBER || member->admission < core->roster.members[next].admission)) {
            next = m;
        }
    }
    return next != SY_NO_MEMBER ? next : first;
}

static void clear_answers(struct sy_core *core, uint32_t local)
{
    for (uint32_t m = 0; m < core->roster.end; m++) {
        sy_answer_move(&core->rounds, local, m, SY_ANSWER_NONE);
    }
}

static void begin(struct sy_core *core, uint32_t local)
{
    struct sy_round *round = sy_round_begin(&core->rounds, local, SY_ROUND_SEEDING);
    round->need = 1;
    round->warmup = round->final = false;
    clear_answers(core, local);
    sy_round_ask(core, local, core->seed.member);
}

/* A seed that was damaged on the way, or for which there was no room, is asked for again. */
static void ask_again(struct sy_core *core, uint32_t local)
{
    struct sy_round *round = &core->rounds.at[local];
    enum sy_answer_state state = core->rounds.at[local].answers[core->seed.member].state;
    if (state == SY_ANSWER_ASKED || state == SY_ANSWER_ANNOUNCED) {
        round->deadline_ns = INT64_MAX;
    } else if (round->deadline_ns == INT64_MAX) {
        core->seed.is_refused = core->seed.is_refused || state == SY_ANSWER_REFUSED || state == SY_ANSWER_DECLINED;
        round->deadline_ns = core->shard.now_ns + sy_ns(ASK_AGAIN_SECONDS);
    } else if (core->shard.now_ns >= round->deadline_ns) {
        round->deadline_ns = INT64_MAX;
        sy_round_ask(core, local, core->seed.member);
    }
}

/* Until when the first state waits for a second learner. */
static int64_t held_until_ns(const struct sy_core *core)
{
    return core->roster.wanted > 2 && core->roster.connected < 2 && !is_open(core)
               ? core->seed.since_ns + core->seed.wait_ns
               : 0;
}

/* No fragment holds the state of an earlier seeder any more. */
static bool is_of_one_piece(const struct sy_core *core)
{
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        const struct sy_round *round = &core->rounds.at[i];
        bool stored = core->seed.generations[i] == core->seed.generation && round->state == SY_ROUND_IDLE;
        if (core->shard.fragments[i].version > 0 && !stored) {
            return false;
        }
    }
    return true;
}

static void store(struct sy_core *core, uint32_t local)
{
    struct sy_round *round = &core->rounds.at[local];
    sy_round_move(round, SY_ROUND_STORING);
    core->seed.generations[local] = core->seed.generation;
    sy_rounds_verdict(&core->rounds, core->seed.member,
                      (struct dl_wire_result){.round = round->number,
                                              .fragment = sy_fragment_index(&core->shard, local),
                                              .verdict = DL_VERDICT_ACCEPTED});
    sy_queue_add(&core->queue, &(struct sy_queued){.type = SY_ACT_SEED_STORE,
                                                   .member = core->seed.member,
                                                   .fragment = sy_fragment_index(&core->shard, local),
                                                   .round = round->number,
                                                   .version = DL_MAX(core->shard.fragments[local].version + 1,
                                                                     core->shard.first_version)});
}

void sy_seed_received(struct sy_core *core, uint32_t local)
{
    core->seed.is_refused = false;
    core->seed.progress_ns = core->shard.now_ns;
    sy_round_move(&core->rounds.at[local], SY_ROUND_SEEDED);
}

/* Pushes on the lost syncer's versions must not be merged: the new weights may contain them already. */
static void skip_versions(struct sy_core *core, uint32_t local)
{
    struct sy_fragment *fragment = &core->shard.fragments[local];
    fragment->floor = fragment->version = DL_MAX(fragment->version, core->shard.first_version);
    for (uint32_t m = 0; m < core->roster.end; m++) {
        sy_cycle_step(sy_cycle_of(&core->exchange, local, m), SY_CYCLE_ON_FLOOR, fragment->floor);
    }
}

void sy_seed_stored(struct sy_core *core, uint32_t local)
{
    core->seed.progress_ns = core->shard.now_ns;
    core->shard.fragments[local].made_round = 0;
    if (core->shard.first_version != 0) {
        skip_versions(core, local);
    }
    clear_answers(core, local);
    sy_round_move(&core->rounds.at[local], SY_ROUND_IDLE);
    /* Nobody hears of the weights before they are complete: another seeder must not receive parts of this one's. */
    for (uint32_t i = 0;
         core->shard.phase != SY_ENDED && sy_shard_is_seeded(&core->shard) && i < core->shard.fragment_count; i++) {
        sy_round_broadcast(core, i);
    }
}

void sy_seed_left(struct sy_core *core, uint32_t m)
{
    if (m != core->seed.member || m == SY_NO_MEMBER) {
        return;
    }
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        struct sy_round *round = &core->rounds.at[i];
        if (round->state != SY_ROUND_SEEDING && round->state != SY_ROUND_SEEDED) {
            continue;
        }
        if (sy_answer_has_push(&round->answers[m])) {
            sy_exchange_decide(&core->exchange, i, m, DL_VERDICT_ABORTED);
        }
        sy_answer_move(&core->rounds, i, m, SY_ANSWER_NONE);
        round->deadline_ns = INT64_MAX;
        sy_round_move(round, SY_ROUND_IDLE);
    }
    core->seed.member = SY_NO_MEMBER;
    sy_queue_note(&core->queue, true, "seeder lost learner=%u uid=%.40s: starting over with another",
                  core->roster.members[m].learner, core->roster.members[m].uid);
}

/* Not before all that the last seeder delivered is stored: it may turn out to be complete. */
static void choose(struct sy_core *core)
{
    uint32_t m = candidate(core);
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        m = core->rounds.at[i].state == SY_ROUND_STORING ? SY_NO_MEMBER : m;
    }
    if (m == SY_NO_MEMBER) {
        return;
    }
    /* The same process, back again, goes on where it was: what it holds has not changed, since nobody trains yet. */
    bool same = m == core->seed.last_member && core->roster.members[m].born == core->seed.last_born;
    core->seed.member = core->seed.last_member = m;
    core->seed.last_born = core->roster.members[m].born;
    core->seed.last_admission = core->roster.members[m].admission;
    core->seed.generation += same ? 0 : 1;
    core->seed.is_refused = core->seed.is_wrong = false;
    core->seed.progress_ns = core->shard.now_ns;
    core->seed.since_ns = core->seed.since_ns == 0 ? core->shard.now_ns : core->seed.since_ns;
    sy_queue_note(&core->queue, false, "seeding from learner=%u uid=%.40s admission=%llu fragments=%u",
                  core->roster.members[m].learner, core->roster.members[m].uid,
                  (unsigned long long)core->roster.members[m].admission, core->shard.fragment_count);
}

void sy_seed_run(struct sy_core *core)
{
    if (core->shard.finishing || sy_shard_is_seeded(&core->shard)) {
        core->seed.member = SY_NO_MEMBER;
        return;
    }
    if (core->seed.member != SY_NO_MEMBER && candidate(core) != core->seed.member &&
        core->shard.now_ns - core->seed.progress_ns >= patience_ns(core)) {
        sy_seed_left(core, core->seed.member);
    }
    if (core->seed.member == SY_NO_MEMBER) {
        choose(core);
    }
    if (core->seed.member == SY_NO_MEMBER) {
        return;
    }
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        struct sy_round *round = &core->rounds.at[i];
        if (round->state == SY_ROUND_IDLE && core->seed.generations[i] != core->seed.generation) {
            begin(core, i);
        } else if (round->state == SY_ROUND_SEEDING) {
            ask_again(core, i);
        }
    }
    for (uint32_t i = 0; i < core->shard.fragment_count && core->shard.now_ns >= held_until_ns(core); i++) {
        struct sy_round *round = &core->rounds.at[i];
        if (round->state == SY_ROUND_SEEDED && (core->shard.fragments[i].version > 0 || is_of_one_piece(core))) {
            store(core, i);
        }
    }
}

/* The first of these times that has not been seen to: one that has passed hides none that comes. */
int64_t sy_seed_deadline(const struct sy_core *core)
{
    int64_t deadline_ns = INT64_MAX;
    if (sy_shard_is_taking_over(&core->shard)) {
        sy_consider(&core->shard, &deadline_ns, elected_until_ns(core));
    }
    if (core->seed.member == SY_NO_MEMBER) {
        return deadline_ns;
    }
    sy_consider(&core->shard, &deadline_ns, core->seed.progress_ns + patience_ns(core));
    sy_consider(&core->shard, &deadline_ns, held_until_ns(core));
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (core->rounds.at[i].state == SY_ROUND_SEEDING) {
            sy_consider(&core->shard, &deadline_ns, core->rounds.at[i].deadline_ns);
        }
    }
    return deadline_ns;
}
