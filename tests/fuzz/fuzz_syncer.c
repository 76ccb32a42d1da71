/* The syncer's decisions (syncer/core) under learners that send anything, in any order, and leave at any moment. The
 * input is the schedule: who says what next, what becomes durable, how much time passes.
 *
 * The target keeps pushes as syncer/server does, and finds what would end that process: a merge that asks for a push
 * which is not there. After every event the core's own invariants are checked (core_rig.h). Messages are encoded and
 * decoded first, so that the core gets exactly what can come over the wire. */
#include "tests/fuzz/fuzz.h"
#include "tests/unit/core_rig.h"

enum { CONNS = 4, PUSHES = 512, TASKS = 1024, EVENTS = 400, FRAGMENTS = 4, TICKS = 64 };

struct conn {
    uint32_t member; /* SY_NO_MEMBER: not joined. */
    uint64_t admission;
    enum dl_role role;
};

struct push {
    uint64_t round, admission;
    uint32_t fragment, member;
    int conn; /* The connection on which it is under way; -1: it is complete. */
    bool is_used, in_task;
    struct sy_direction direction;
};

struct task { /* What the disk has yet to take, in its order. */
    bool is_ledger;
    uint32_t fragment;
    uint64_t round, serial;
};

struct world {
    struct rig *rig;
    struct fuzz_bytes in;
    struct conn conns[CONNS];
    struct push pushes[PUSHES];
    struct task tasks[TASKS];
    uint32_t task_first, task_count;
    struct dl_wire_pull pulls[CONNS];      /* The last one that each connection got. */
    uint64_t unanswered[CONNS][FRAGMENTS]; /* Rounds of the pulls that an honest learner has yet to answer. */
    bool is_lying;                         /* The message that is being made is a lie, or a mistake. */
    bool is_over;                          /* The input is used up, and only honest learners speak. */
    bool is_ending;                        /* Somebody has asked for the job's or the process's end. */
};

static struct dl_wire_message sent, got; /* Large. */

/* Passes `sent` through the wire to `got`. Returns false when the receiver refuses it. */
static bool over_the_wire(void)
{
    static uint8_t bytes[DL_WIRE_HEADER_BYTES + DL_WIRE_CONTROL_PAYLOAD_MAX];
    struct dl_err err;
    size_t used = 0;
    return dl_wire_encode(&sent, bytes, sizeof bytes, &used, &err) == DL_OK &&
           dl_wire_decode(sent.type, bytes + DL_WIRE_HEADER_BYTES, used - DL_WIRE_HEADER_BYTES, &got, &err) == DL_OK;
}

/* What a learner says where the truth is `value`. */
static uint64_t say(struct world *w, uint64_t value)
{
    return w->is_lying ? fuzz_near(&w->in, value) : value;
}

/* --- what the shell keeps ----------------------------------------------------------------------------------------- */

/* `admission` 0: any. */
static struct push *find_push(struct world *w, uint32_t fragment, uint64_t round, uint32_t member, uint64_t admission)
{
    for (int i = 0; i < PUSHES; i++) {
        struct push *push = &w->pushes[i];
        if (push->is_used && push->fragment == fragment && push->round == round && push->member == member &&
            (admission == 0 || push->admission == admission)) {
            return push;
        }
    }
    return NULL;
}

/* A connection is over: what was on its way there is lost. */
static void end_conn(struct world *w, int conn)
{
    for (int i = 0; i < PUSHES; i++) {
        if (w->pushes[i].is_used && w->pushes[i].conn == conn) {
            w->pushes[i].is_used = false;
        }
    }
    w->conns[conn].member = SY_NO_MEMBER;
}

static void queue_task(struct world *w, struct task task)
{
    FUZZ_CHECK(w->task_count < TASKS);
    w->tasks[(w->task_first + w->task_count++) % TASKS] = task;
}

static void queue_merge(struct world *w, const struct sy_action *action)
{
    const struct sy_participant *participants = NULL;
    uint32_t count = sy_core_participants(w->rig->core, action->fragment, &participants);
    FUZZ_CHECK(count > 0);
    for (uint32_t i = 0; i < count; i++) {
        struct push *push =
            find_push(w, action->fragment, participants[i].round, participants[i].member, participants[i].admission);
        FUZZ_CHECK(push != NULL && push->conn < 0 && !push->in_task);
        FUZZ_CHECK(participants[i].weight >= 0 && participants[i].trimmed >= 0 && participants[i].trimmed <= 1);
        push->in_task = true;
    }
    queue_task(w, (struct task){.fragment = action->fragment, .round = action->round});
}

static void take_result(struct world *w, const struct sy_action *action)
{
    const struct dl_wire_result *result = &action->as.result;
    struct push *push = find_push(w, result->fragment, result->round, action->member, 0);
    if (push != NULL && result->verdict != DL_VERDICT_ACCEPTED && result->verdict != DL_VERDICT_DUPLICATE &&
        result->carried == 0 && !push->in_task) {
        push->is_used = false;
    }
}

static void carry_out(struct world *w)
{
    for (uint32_t i = 0; i < w->rig->count; i++) {
        const struct sy_action *action = &w->rig->actions[i];
        int conn = 0;
        while (conn < CONNS && (action->member == SY_NO_MEMBER || w->conns[conn].member != action->member)) {
            conn++;
        }
        switch ((int)action->type) {
        case SY_ACT_PULL:
            if (conn < CONNS) {
                w->pulls[conn] = action->as.pull;
                w->unanswered[conn][action->fragment] = action->round;
            }
            break;
        case SY_ACT_RESULT: take_result(w, action); break;
        case SY_ACT_MERGE: queue_merge(w, action); break;
        case SY_ACT_SEED_STORE: {
            struct push *push = find_push(w, action->fragment, action->round, action->member, 0);
            FUZZ_CHECK(push != NULL && push->conn < 0);
            push->in_task = true;
            queue_task(w, (struct task){.fragment = action->fragment, .round = action->round});
            break;
        }
        case SY_ACT_LEDGER: {
            struct sy_ledger_changes changes;
            sy_core_ledger_changes(w->rig->core, &changes);
            queue_task(w, (struct task){.is_ledger = true, .serial = changes.serial});
            break;
        }
        case SY_ACT_DISCONNECT:
            if (conn < CONNS) {
                end_conn(w, conn);
            }
            break;
        default: break;
        }
    }
    w->rig->count = 0;
}

/* The end of every event. */
static void settle(struct world *w)
{
    rig_event(w->rig);
    carry_out(w);
}

/* --- events ------------------------------------------------------------------------------------------------------- */

static void pass_time(struct world *w)
{
    int64_t until_ns = w->rig->now_ns + (int64_t)(fuzz_number(&w->in, 1) * fuzz_number(&w->in, 1)) * RIG_MS;
    for (int i = 0; i < TICKS && sy_core_next_deadline(w->rig->core) <= until_ns; i++) {
        w->rig->now_ns = DL_MAX(w->rig->now_ns, sy_core_next_deadline(w->rig->core));
        sy_core_tick(w->rig->core, w->rig->now_ns);
        settle(w);
    }
    w->rig->now_ns = until_ns;
    sy_core_tick(w->rig->core, w->rig->now_ns);
    settle(w);
}

/* The disk has taken the oldest task. */
static void finish_task(struct world *w)
{
    if (w->task_count == 0) {
        return;
    }
    struct task task = w->tasks[w->task_first];
    w->task_first = (w->task_first + 1) % TASKS;
    w->task_count--;
    if (task.is_ledger) {
        sy_core_on_ledger_durable(w->rig->core, w->rig->now_ns, task.serial);
        settle(w);
        return;
    }
    for (int i = 0; i < PUSHES; i++) {
        if (w->pushes[i].fragment == task.fragment && w->pushes[i].round <= task.round &&
            !sy_core_carries_push(w->rig->core, w->pushes[i].member, task.fragment, w->pushes[i].round)) {
            w->pushes[i].is_used = false;
        }
    }
    sy_core_on_committed(w->rig->core, w->rig->now_ns, task.fragment, RIG_MS, RIG_MS);
    settle(w);
}

/* The disk has room, or not now. */
static void use_disk(struct world *w)
{
    const struct task *task = &w->tasks[w->task_first];
    if (w->task_count > 0 && !task->is_ledger && fuzz_below(&w->in, 16) == 0) {
        sy_core_on_commit_delayed(w->rig->core, w->rig->now_ns, task->fragment, "disk full");
        settle(w);
    } else {
        finish_task(w);
    }
}

/* What a learner says of a fragment. */
static struct dl_wire_fragment describe(struct world *w, const struct rig_member *m, uint32_t p)
{
    return (struct dl_wire_fragment){.fragment = p,
                                     .version = say(w, m->version[p]),
                                     .applied_step = say(w, m->applied_step[p]),
                                     .steps = (uint32_t)say(w, m->step - m->applied_step[p]),
                                     .tokens = say(w, m->tokens - m->applied_tokens[p])};
}

static void say_hello(struct world *w, int conn)
{
    struct dl_wire_hello *hello = &sent.as.hello;
    sent.type = DL_WIRE_HELLO;
    *hello = rig_hello_of(w->rig, conn, 100 + (uint64_t)conn); /* As rig_seed does. */
    if (w->is_lying) {
        hello->learner = (int32_t)fuzz_below(&w->in, 8) - 1;
        hello->nonce = 100 + fuzz_below(&w->in, 8);
        hello->role = fuzz_below(&w->in, 4) == 0 ? DL_ROLE_EVALUATOR : DL_ROLE_LEARNER;
        hello->incarnation = fuzz_below(&w->in, 4);
        hello->features = hello->incarnation == 1 ? 0 : hello->features;
    }
    if (w->is_over) { /* Nobody has spoken under these names. */
        hello->learner = -1;
        hello->nonce = 900 + (uint64_t)conn;
        snprintf(hello->uid, sizeof hello->uid, "late-%d", conn);
    }
    hello->recover = (uint8_t)fuzz_below(&w->in, 2);
    const struct rig_member *before = &w->rig->members[fuzz_below(&w->in, CONNS)];
    if (w->is_lying) { /* Or a process that comes back. */
        hello->step = say(w, before->step);
        hello->tokens = say(w, before->tokens);
        for (uint32_t p = 0; p < FRAGMENTS; p++) {
            hello->fragments[hello->fragment_count++] = describe(w, before, p);
        }
    }
    snprintf(hello->serve, sizeof hello->serve, "%s", fuzz_below(&w->in, 2) != 0 ? "10.0.0.1:7000" : "");
    hello->tensors = (const uint8_t *)"t"; /* The shell has looked at it. */
    hello->tensors_bytes = 1;
    if (!over_the_wire()) {
        return;
    }
    uint32_t member = SY_NO_MEMBER;
    enum dl_rc rc =
        sy_core_on_hello(w->rig->core, w->rig->now_ns, &got.as.hello, &member, &w->rig->welcome, &w->rig->refuse);
    if (rc == DL_OK) {
        FUZZ_CHECK(member < RIG_MEMBERS_MAX);
        for (int i = 0; i < CONNS; i++) {
            if (w->conns[i].member == member) {
                end_conn(w, i);
            }
        }
        w->rig->members[member] = (struct rig_member){.step = got.as.hello.step, .tokens = got.as.hello.tokens};
        w->conns[conn] =
            (struct conn){.member = member, .admission = w->rig->welcome.admission, .role = got.as.hello.role};
    } else {
        FUZZ_CHECK(rc == DL_EDENIED && w->rig->refuse.code != 0);
    }
    settle(w);
}

/* A learner has made a step, and has perhaps applied what is new. */
static void say_meta(struct world *w, uint32_t member)
{
    struct rig_member *m = &w->rig->members[member];
    m->step++;
    m->tokens += RIG_STEP_TOKENS;
    m->busy_ns += (uint64_t)w->rig->step_ns;
    w->rig->now_ns += w->rig->step_ns / 4;
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        if (m->version[p] < rig_version(w->rig, p) && fuzz_below(&w->in, 4) != 0) {
            rig_apply(w->rig, member, p);
        }
    }
    sent.type = DL_WIRE_META;
    sent.as.meta = (struct dl_wire_meta){.step = say(w, m->step),
                                         .tokens = say(w, m->tokens),
                                         .loss = 2,
                                         .step_ns = say(w, (uint64_t)w->rig->step_ns),
                                         .busy_ns = say(w, m->busy_ns),
                                         .awaits_pull = w->is_lying};
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        sent.as.meta.fragments[sent.as.meta.fragment_count++] = describe(w, m, p);
    }
    if (over_the_wire()) {
        sy_core_on_meta(w->rig->core, w->rig->now_ns, member, &got.as.meta);
        settle(w);
    }
}

/* Makes room for a push that was accepted. NULL: there is none. */
static struct push *keep_push(struct world *w, int conn, const struct dl_wire_push *push)
{
    int i = 0;
    while (i < PUSHES && w->pushes[i].is_used) {
        i++;
    }
    if (i == PUSHES) {
        return NULL;
    }
    w->pushes[i] = (struct push){.round = push->round,
                                 .admission = w->conns[conn].admission,
                                 .fragment = push->fragment,
                                 .member = w->conns[conn].member,
                                 .conn = conn,
                                 .is_used = true};
    return &w->pushes[i];
}

static void announce_push(struct world *w, int conn)
{
    const struct dl_wire_pull *pull = &w->pulls[conn];
    sent.type = DL_WIRE_PUSH;
    sent.as.push = rig_push_of(w->rig, w->conns[conn].member, pull->fragment, pull->round);
    struct dl_wire_push *it = &sent.as.push;
    it->codec = (uint8_t)w->rig->spec->sync.compression;
    if (w->is_lying) {
        it->round = say(w, it->round);
        it->fragment = fuzz_below(&w->in, 8);
        it->facts = (struct dl_push_facts){.base_version = say(w, it->facts.base_version),
                                           .step = say(w, it->facts.step),
                                           .steps = (uint32_t)say(w, it->facts.steps),
                                           .tokens = say(w, it->facts.tokens),
                                           .lease = fuzz_below(&w->in, 4),
                                           .cursor = fuzz_below(&w->in, 64)};
    }
    if (!over_the_wire()) {
        return;
    }
    const struct dl_wire_push *push = &got.as.push;
    uint64_t expected = push->fragment < FRAGMENTS ? RIG_BYTES : UINT64_MAX;
    enum dl_verdict verdict = sy_core_on_push(w->rig->core, w->rig->now_ns, w->conns[conn].member, push, expected);
    if (verdict == DL_VERDICT_ACCEPTED && (fuzz_below(&w->in, 32) == 31 || keep_push(w, conn, push) == NULL)) {
        sy_core_on_push_dropped(w->rig->core, w->rig->now_ns, w->conns[conn].member, push->round, push->fragment);
    }
    settle(w);
}

static void complete_push(struct world *w, int conn)
{
    static const double norms[] = {1, 1, 1, 1, 1, 1, 1, 2, 0.5, 0, 1e30, -1, NAN, INFINITY};
    for (int i = 0; i < PUSHES; i++) {
        struct push *push = &w->pushes[i];
        if (push->is_used && push->conn == conn) {
            uint32_t norm = fuzz_below(&w->in, DL_COUNT_OF(norms));
            push->conn = -1;
            for (size_t k = 0; k < sizeof push->direction; k++) {
                ((uint8_t *)&push->direction)[k] = (uint8_t)(norm * 7 * k);
            }
            struct sy_measured measured = {.norm = norms[norm],
                                           .direction = fuzz_below(&w->in, 4) != 0 ? &push->direction : NULL};
            sy_core_on_push_received(w->rig->core, w->rig->now_ns, push->member, push->round, push->fragment,
                                     fuzz_below(&w->in, 32) != 0, measured);
            settle(w);
            return;
        }
    }
}

static void say_something_else(struct world *w, int conn)
{
    struct sy_core *core = w->rig->core;
    int64_t now_ns = w->rig->now_ns;
    uint32_t member = w->conns[conn].member, fragment = fuzz_below(&w->in, FRAGMENTS);
    switch (fuzz_below(&w->in, 7)) {
    case 0: {
        struct dl_wire_push_none none = {
            .round = fuzz_near(&w->in, w->pulls[conn].round), .fragment = fuzz_below(&w->in, 8), .reason = 12};
        const struct push *push = find_push(w, none.fragment, none.round, member, w->conns[conn].admission);
        if (push == NULL || push->conn != conn) { /* Else the shell ends the connection. */
            sy_core_on_push_none(core, now_ns, member, &none);
        }
        break;
    }
    case 1:
    case 2: {
        struct dl_wire_lease_request request = {
            .last = fuzz_near(&w->in, 0), .batch = 1 + fuzz_below(&w->in, 64), .want = (uint8_t)fuzz_below(&w->in, 2)};
        if (request.want == 0) {
            request.least = request.kept = request.batch;
            *(request.batch % 4 == 0 ? &request.rest_lease : &request.offered_lease) = request.last;
            request.rest_cursor = request.batch / 8;
        }
        sy_core_on_lease_request(core, now_ns, member, &request);
        break;
    }
    case 3: sy_core_on_held(core, now_ns, member, fragment, fuzz_below(&w->in, 2) != 0); break;
    case 4: {
        struct dl_wire_recovered recovered = {.learner = fuzz_below(&w->in, 9), .step = fuzz_near(&w->in, 5)};
        sy_core_on_recovered(core, now_ns, member, &recovered);
        break;
    }
    case 5: {
        struct dl_wire_marker marker = {.id = fuzz_below(&w->in, 8), .step = fuzz_near(&w->in, 5)};
        sy_core_on_marker(core, now_ns, member, &marker);
        break;
    }
    default: sy_core_on_heard(core, now_ns, member); break;
    }
    settle(w);
}

/* What people and the operator ask for. Rare, since some of it ends the job. */
static void command(struct world *w)
{
    struct sy_core *core = w->rig->core;
    switch (fuzz_number(&w->in, 1)) {
    case 0:
        w->is_ending = true;
        sy_core_on_stop_request(core, w->rig->now_ns, (enum dl_stop_result)fuzz_below(&w->in, 4), "fuzz");
        break;
    case 1:
        w->is_ending = true;
        sy_core_on_drain(core, w->rig->now_ns);
        break;
    case 2:
    case 3: (void)sy_core_on_cut(core, w->rig->now_ns, fuzz_below(&w->in, 8)); break;
    case 4:
    case 5: sy_core_on_scale(core, w->rig->now_ns, fuzz_below(&w->in, 9)); break;
    default: break;
    }
    settle(w);
}

static void leave(struct world *w, int conn)
{
    uint32_t member = w->conns[conn].member;
    end_conn(w, conn);
    sy_core_on_leave(w->rig->core, w->rig->now_ns, member, (enum sy_leave)fuzz_below(&w->in, SY_LEAVE_PROTOCOL + 1));
    settle(w);
}

static void next_event(struct world *w)
{
    uint8_t what = (uint8_t)fuzz_number(&w->in, 1);
    int conn = what % CONNS;
    w->is_lying = fuzz_below(&w->in, 8) == 0;
    bool is_joined = w->conns[conn].member != SY_NO_MEMBER;
    bool is_learner = is_joined && w->conns[conn].role == DL_ROLE_LEARNER;
    uint32_t kind = what / CONNS; /* 0 .. 63 */
    if (kind == 0) {
        pass_time(w);
    } else if (kind <= 5) {
        use_disk(w);
    } else if (kind == 6) {
        command(w);
    } else if (!is_joined) {
        say_hello(w, conn);
    } else if (kind == 7) {
        leave(w, conn);
    } else if (!is_learner) {
        struct dl_wire_evaluation evaluation = {.round = 1, .tokens = fuzz_near(&w->in, 100), .loss = 2};
        sy_core_on_evaluation(w->rig->core, w->rig->now_ns, w->conns[conn].member, &evaluation);
        settle(w);
    } else if (kind < 28) {
        say_meta(w, w->conns[conn].member);
    } else if (kind < 42) {
        announce_push(w, conn);
    } else if (kind < 58) {
        complete_push(w, conn);
    } else {
        say_something_else(w, conn);
    }
}

/* --- afterwards --------------------------------------------------------------------------------------------------- */

/* One step of an honest learner: it applies what is new, and answers its oldest pull. */
static void train(struct world *w, int conn)
{
    struct dl_wire_pull pull = {0};
    uint32_t member = w->conns[conn].member;
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        uint64_t round = w->unanswered[conn][p];
        if (round != 0 && (pull.round == 0 || round < pull.round)) {
            pull = (struct dl_wire_pull){.round = round, .fragment = p};
        }
        if (w->rig->members[member].version[p] < rig_version(w->rig, p)) {
            rig_apply(w->rig, member, p);
        }
    }
    rig_step(w->rig, member);
    carry_out(w);
    if (pull.round == 0 || w->conns[conn].member != member) {
        return;
    }
    uint64_t *unanswered = &w->unanswered[conn][pull.fragment];
    *unanswered = *unanswered == pull.round ? 0 : *unanswered;
    struct dl_wire_push push = rig_push_of(w->rig, member, pull.fragment, pull.round);
    push.codec = (uint8_t)w->rig->spec->sync.compression;
    if (sy_core_on_push(w->rig->core, w->rig->now_ns, member, &push, RIG_BYTES) == DL_VERDICT_ACCEPTED) {
        struct push *kept = keep_push(w, conn, &push);
        FUZZ_CHECK(kept != NULL);
        kept->conn = -1;
        sy_core_on_push_received(w->rig->core, w->rig->now_ns, member, push.round, push.fragment, true,
                                 (struct sy_measured){.norm = 1});
    }
    settle(w);
}

/* Everybody leaves, and honest learners come: whatever was said before, the job goes on. */
static void check_that_it_goes_on(struct world *w)
{
    enum { LEARNERS = 4, STEPS = 400 };
    for (int i = 0; i < CONNS; i++) {
        if (w->conns[i].member != SY_NO_MEMBER) {
            leave(w, i);
        }
    }
    uint64_t before = 0, after = 0;
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        before += rig_version(w->rig, p);
    }
    memset(w->unanswered, 0, sizeof w->unanswered);
    w->is_over = true;
    w->is_lying = false;
    for (int step = 0; step < STEPS && after <= before; step++) {
        while (w->task_count > 0) {
            finish_task(w);
        }
        w->rig->now_ns += w->rig->step_ns;
        sy_core_tick(w->rig->core, w->rig->now_ns);
        settle(w);
        for (int i = 0; i < LEARNERS; i++) {
            if (w->conns[i].member == SY_NO_MEMBER) {
                say_hello(w, i);
            } else {
                train(w, i);
            }
        }
        after = 0;
        for (uint32_t p = 0; p < FRAGMENTS; p++) {
            after += rig_version(w->rig, p);
        }
    }
    struct sy_core_view view;
    sy_core_view(w->rig->core, w->rig->now_ns, &view);
    if (after <= before && view.phase != SY_FINISHING && view.phase != SY_ENDED) {
        fprintf(stderr, "phase %s: %s %s\n", sy_phase_name(view.phase), view.message, view.warning);
        FUZZ_CHECK(after > before);
    }
}

static void choose_spec(struct world *w)
{
    struct dl_spec *spec = w->rig->spec;
    uint32_t choice = fuzz_below(&w->in, 256);
    spec->sync.quorum.value = 1 + (choice & 3);
    spec->sync.grace.mode = choice & 4 ? DL_GRACE_FIXED : DL_GRACE_NONE;
    spec->sync.grace.max_seconds = 0.5;
    spec->sync.mode = choice & 8 ? DL_SYNC_SYNCHRONOUS : DL_SYNC_DECOUPLED;
    spec->sync.warmup.steps = choice & 16 ? 20 : 0;
    spec->sync.interval = choice & 32 ? 1 : 8;
    spec->sync.overlap = choice & 32 ? 0 : 2;
    spec->training.token_budget = choice & 64 ? 5000 : spec->training.token_budget;
    spec->training.round_budget = choice & 128 ? 6 : 0;
}

static void play(const uint8_t *data, size_t size, uint32_t features)
{
    static struct world w; /* Large. */
    memset(&w, 0, sizeof w);
    w.in = (struct fuzz_bytes){data, size};
    w.rig = rig_spec();
    w.rig->features = features;
    for (int i = 0; i < CONNS; i++) {
        w.conns[i].member = SY_NO_MEMBER;
    }
    choose_spec(&w);
    rig_start(w.rig);
    uint32_t learners = fuzz_below(&w.in, 4); /* From the middle of a job; 0: from nothing. */
    if (learners > 0) {
        rig_seed(w.rig, learners);
        w.rig->spec->sync.trust = (enum dl_trust)fuzz_below(&w.in, DL_TRUST_FULL + 1);
    }
    for (uint32_t i = 0; i < learners; i++) {
        struct sy_member_view member;
        FUZZ_CHECK(sy_core_member(w.rig->core, i, &member));
        w.conns[i] = (struct conn){.member = i, .admission = member.admission, .role = DL_ROLE_LEARNER};
    }
    for (int i = 0; i < EVENTS && w.in.left > 0; i++) {
        next_event(&w);
    }
    struct sy_core_view view;
    sy_core_view(w.rig->core, w.rig->now_ns, &view);
    FUZZ_CHECK(view.goodput >= 0 && view.goodput <= 1.0001);
    if (!w.is_ending) {
        check_that_it_goes_on(&w);
    }
    rig_free(w.rig);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    play(data, size, 0);
    play(data, size, DL_FEATURES);
    return 0;
}
