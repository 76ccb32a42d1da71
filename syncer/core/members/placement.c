/* Decides whether a HELLO is admitted, and gives it a learner id and a slot (roster.h). */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/core/members/roster.h"

#define SILENT_HEARTBEATS 2.0 /* Who was not heard for so many of them gives way to a newcomer. */
/* Heard so long after a newcomer has come, a process lives: what it had sent before its end has been read by then. */
#define PROOF_NS 1000000000

static uint32_t find_incarnation(const struct sy_roster *roster, const struct dl_wire_hello *hello)
{
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        if (member->nonce == hello->nonce && member->role == (enum dl_role)hello->role &&
            strcmp(member->uid, hello->uid) == 0) {
            return m;
        }
    }
    return SY_NO_MEMBER;
}

/* How free a learner id is: 0 when connected, 1 when it belongs to one that was lost and may come back, 2 when
 * nobody's. */
static unsigned freedom(const struct sy_roster *roster, enum dl_role role, uint32_t learner, int64_t *left_ns)
{
    unsigned free = 2;
    *left_ns = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        if (member->role != role || member->learner != learner) {
            continue;
        }
        if (member->connected) {
            return 0;
        }
        if (sy_roster_may_return(roster, m)) {
            free = 1;
            *left_ns = member->left_ns;
        }
    }
    return free;
}

/* The lowest id that is nobody's, below the limit; else that of the one that has been lost for longest. */
static uint32_t free_learner(const struct sy_roster *roster, enum dl_role role, uint32_t limit)
{
    uint32_t best = UINT32_MAX;
    int64_t best_ns = INT64_MAX;
    for (uint32_t id = 0; id < limit; id++) {
        int64_t left_ns = 0;
        unsigned free = freedom(roster, role, id, &left_ns);
        if (free == 2) {
            return id;
        }
        if (free == 1 && left_ns < best_ns) {
            best = id;
            best_ns = left_ns;
        }
    }
    return best;
}

/* The id that an unknown incarnation gets: the one it asks for; that of its process's predecessor; any free one. */
static uint32_t choose_learner(const struct sy_roster *roster, const struct dl_wire_hello *hello)
{
    enum dl_role role = (enum dl_role)hello->role;
    if (hello->learner >= 0) {
        return (uint32_t)hello->learner;
    }
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        if (member->role == role && strcmp(member->uid, hello->uid) == 0 && !sy_roster_is_superseded(roster, m)) {
            return member->learner;
        }
    }
    return free_learner(roster, role, role == DL_ROLE_LEARNER ? roster->learners_max : SY_CORE_EVALUATORS_MAX);
}

static uint32_t connected_as(const struct sy_roster *roster, enum dl_role role, uint32_t learner)
{
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        if (member->connected && member->role == role && member->learner == learner) {
            return m;
        }
    }
    return SY_NO_MEMBER;
}

/* Former processes of one learner that are remembered, so that they are refused. */
#define PREDECESSORS_MAX 2

/* The slot of this learner's oldest former process, when there are many of them: so a learner that joins and leaves for
 * ever takes the slots of no others. */
static uint32_t own_slot(const struct sy_roster *roster, const uint32_t *pushes_held, enum dl_role role,
                         uint32_t learner)
{
    uint32_t count = 0, oldest = SY_NO_MEMBER;
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        if (!member->connected && member->role == role && member->learner == learner && pushes_held[m] == 0) {
            count++;
            oldest = oldest == SY_NO_MEMBER || member->born < roster->members[oldest].born ? m : oldest;
        }
    }
    return count >= PREDECESSORS_MAX ? oldest : SY_NO_MEMBER;
}

static uint32_t free_slot(const struct sy_roster *roster, const uint32_t *pushes_held, enum dl_role role,
                          uint32_t learner)
{
    uint32_t best = own_slot(roster, pushes_held, role, learner);
    if (best != SY_NO_MEMBER) {
        return best;
    }
    if (roster->end < roster->shard->slots) {
        return roster->end;
    }
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        if (!member->connected && pushes_held[m] == 0 &&
            (best == SY_NO_MEMBER || member->left_ns < roster->members[best].left_ns)) {
            best = m;
        }
    }
    return best;
}

/* --- refusals --- */

static enum dl_rc refuse_with(struct sy_roster *roster, struct dl_wire_refuse *refuse, enum dl_refusal code,
                              const char *fmt, ...) DL_PRINTF(4, 5);
static enum dl_rc refuse_with(struct sy_roster *roster, struct dl_wire_refuse *refuse, enum dl_refusal code,
                              const char *fmt, ...)
{
    refuse->code = (uint16_t)code;
    va_list args;
    va_start(args, fmt);
    vsnprintf(refuse->text, sizeof refuse->text, fmt, args);
    va_end(args);
    roster->refusals++;
    return DL_EDENIED;
}

static enum dl_rc check_hello(struct sy_roster *roster, const struct dl_wire_hello *hello,
                              struct dl_wire_refuse *refuse)
{
    const struct dl_spec *spec = roster->shard->spec;
    if (strcmp(hello->job, spec->name) != 0) {
        return refuse_with(roster, refuse, DL_REFUSE_JOB,
                           "this syncer serves job \"%s\", not \"%.63s\": check the endpoint", spec->name, hello->job);
    }
    if (hello->shard != roster->shard->index) {
        return refuse_with(roster, refuse, DL_REFUSE_SHARD,
                           "this is shard %u of %u, not shard %u: list the shards' endpoints in their order",
                           roster->shard->index, spec->syncer.shards, hello->shard);
    }
    if (roster->shard->phase == SY_ENDED &&
        (roster->shard->stop_result == DL_STOP_FAILED || !sy_shard_is_seeded(roster->shard))) {
        return refuse_with(roster, refuse, DL_REFUSE_FINISHED, "the job is over: %.200s", roster->shard->stop_text);
    }
    if (hello->role > DL_ROLE_EVALUATOR || hello->uid[0] == 0 || hello->learner >= DL_SPEC_LEARNERS_MAX) {
        return refuse_with(roster, refuse, DL_REFUSE_MALFORMED,
                           "hello: role %u, learner %d, uid \"%.63s\" make no sense", hello->role, hello->learner,
                           hello->uid);
    }
    if (hello->step > SY_STEPS_MAX) {
        return refuse_with(roster, refuse, DL_REFUSE_MALFORMED, "hello: nobody has made %llu inner steps",
                           (unsigned long long)hello->step);
    }
    return DL_OK;
}

/* `replaced`: the connected member that gives way, or SY_NO_MEMBER. */
static enum dl_rc check_room(struct sy_roster *roster, const struct dl_wire_hello *hello, uint32_t replaced,
                             struct dl_wire_refuse *refuse)
{
    bool learner = hello->role == DL_ROLE_LEARNER;
    uint32_t here = learner ? roster->connected : roster->evaluators;
    uint32_t limit = learner ? roster->learners_max : SY_CORE_EVALUATORS_MAX;
    if (here - (replaced != SY_NO_MEMBER ? 1 : 0) >= limit) {
        return refuse_with(roster, refuse, DL_REFUSE_FULL, "%u %s are connected, the limit is %u%s", here,
                           learner ? "learners" : "evaluators", limit, learner ? " (learners.max)" : "");
    }
    return DL_OK;
}

/* A newcomer wants the place of `replaced`, another process of its learner id or uid that is connected. A learner
 * that is well keeps its place: the newcomer has it at once only when it is a later start of the same learner, by
 * the count of who starts them, or when nothing has been heard of the old one. Else it is asked to try again until
 * one or the other shows. */
static enum dl_rc check_place(struct sy_roster *roster, const struct dl_wire_hello *hello, uint32_t replaced,
                              struct dl_wire_refuse *refuse)
{
    struct sy_member *member = &roster->members[replaced];
    const char *role = member->role == DL_ROLE_LEARNER ? "learner" : "evaluator";
    bool counted = hello->incarnation != 0 && member->incarnation != 0;
    int64_t silent_ns = sy_ns(DL_MIN(SILENT_HEARTBEATS * roster->shard->spec->sync.heartbeat_seconds,
                                     roster->shard->spec->sync.timeout_seconds));
    if (counted && hello->incarnation < member->incarnation) {
        return refuse_with(roster, refuse, DL_REFUSE_SUPERSEDED, "a newer incarnation of %s %u has joined", role,
                           member->learner);
    }
    if (hello->incarnation > member->incarnation || roster->shard->now_ns - member->heard_ns >= silent_ns) {
        return DL_OK;
    }
    if (member->rival_nonce != hello->nonce) {
        member->rival_nonce = hello->nonce;
        member->rival_ns = roster->shard->now_ns;
    }
    if (member->heard_ns - member->rival_ns < PROOF_NS) {
        return refuse_with(roster, refuse, DL_REFUSE_BUSY, "%s %u is connected as uid %s: waiting to see if it lives",
                           role, member->learner, member->uid);
    }
    bool same_uid = strcmp(member->uid, hello->uid) == 0;
    return refuse_with(roster, refuse, DL_REFUSE_TAKEN,
                       "%s %u is connected and well, as uid %s: give each process %s of its own, or none, or end the "
                       "other one first",
                       role, member->learner, member->uid, same_uid ? "a uid" : "a learner id");
}

enum dl_rc sy_roster_place(struct sy_roster *roster, const struct dl_wire_hello *hello, const uint32_t *pushes_held,
                           struct sy_place *place, struct dl_wire_refuse *refuse)
{
    enum dl_rc rc = check_hello(roster, hello, refuse);
    if (rc != DL_OK) {
        return rc;
    }
    uint32_t m = find_incarnation(roster, hello);
    bool known = m != SY_NO_MEMBER;
    if (known && hello->learner >= 0 && roster->members[m].learner != (uint32_t)hello->learner) {
        return refuse_with(roster, refuse, DL_REFUSE_DENIED, "uid %s is learner %u's, not learner %d's",
                           roster->members[m].uid, roster->members[m].learner, hello->learner);
    }
    if (known && sy_roster_is_superseded(roster, m)) {
        return refuse_with(roster, refuse, DL_REFUSE_SUPERSEDED, "a newer incarnation of learner %u has joined",
                           roster->members[m].learner);
    }
    uint32_t learner = known ? roster->members[m].learner : choose_learner(roster, hello);
    uint32_t replaced =
        known && roster->members[m].connected ? m : connected_as(roster, (enum dl_role)hello->role, learner);
    if (replaced != SY_NO_MEMBER && replaced != m) {
        rc = check_place(roster, hello, replaced, refuse);
    }
    rc = rc == DL_OK ? check_room(roster, hello, replaced, refuse) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    uint32_t slot = known ? m : free_slot(roster, pushes_held, (enum dl_role)hello->role, learner);
    if (slot == SY_NO_MEMBER || learner == UINT32_MAX) {
        return refuse_with(roster, refuse, DL_REFUSE_FULL, "no slot is free for another incarnation");
    }
    *place = (struct sy_place){.slot = slot, .learner = learner, .replaced = replaced, .is_known = known};
    return DL_OK;
}
