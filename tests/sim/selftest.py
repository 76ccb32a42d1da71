#!/usr/bin/env python3
"""Whether the simulations can find mistakes: selftest.py --build DIR [--only WORD]

Two questions, asked with copies of the sources of the cores (the sources themselves are not touched):

- Is each planted mistake found? Every entry of FAULTS is one that somebody could make. The copies have all of them,
  each behind a switch, and are linked to the same test programs that run in every test. Each mistake is switched on
  alone, and its program has to fail within its usual seeds. Directed tests do not count, since they find only the
  mistakes for which they were written.
- Is each move of the state machines made? Every move that the tables in MACHINES allow is counted. Those that no seed
  makes are listed, and are a fault unless UNREACHED says why.

Figures go to build/results/sim.json: planted_faults, planted_faults_found, moves, moves_made."""
import argparse
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
SECONDS_MAX = 600  # For one mistake, on a busy machine.
LIBRARIES = "-lcunit -lcjson -lcurl -lssl -lcrypto -lyaml -lz -lm -lpthread".split()

# The case of each test program that draws seeds.
DRAWN = {
    "controller_churn": "faults, then as wanted",
    "controller_edits": "a job is edited, then settles as a new one",
    "controller_endings": "a syncer is away, then the job's last word is true",
    "controller_overlap": "events overlap, then the job trains on",
    "controller_sim": "faults lose no weights, and then the job finishes",
    "controller_truth": "the status says what is so",
    "core_sim": "faults, then the job finishes",
    "failover_sim": "failovers, then the job finishes",
    "liveness_sim": "cuts at each stage, then everyone delivers",
    "machines_sim": "faults, then each network shares one relay",
    "passes": "what a loader has read ahead is not leased again",
    "site_sim": "seeds: faults, then costs return",
}
# This program has no seeds. Its mistake has to fail the named case, and is left out of the figures.
DIRECTED = {"controller_rollout": "a job resumes from a rollback, then keeps its proven template"}

# Test program, source, what is wrong, the right text, the wrong one. ON stands for "the mistake is switched on". What
# only a learner can meet that breaks the protocol is not here, since simulated learners keep to it. Unit tests have
# that. Entries with the same description are one mistake.
STUCK = "a joiner that reconnects has the fragments that it took from a peer held back for good"
FAULTS = (
    ("liveness_sim", "syncer/core/members/holds.c", STUCK, "may_hold && is_missing(holds, i, m)", "may_hold && (ON || is_missing(holds, i, m))"),
    ("liveness_sim", "syncer/core/members/holds.c", STUCK, "        if (sy_holds_back(holds, i, m)) {", "        if (!ON && sy_holds_back(holds, i, m)) {"),
    ("machines_sim", "syncer/core/members/id_leases.c", "the oldest relay is named even to machines that cannot reach it",
     "bool may_work = ", "bool may_work = ON || "),
    ("machines_sim", "syncer/core/members/id_leases.c", "a relay that failed once is never tried again",
     "if (asker->retry_ns != 0 && now_ns", "if (!ON && asker->retry_ns != 0 && now_ns"),
    ("site_sim", "syncer/core/exchange/links.c", "a site keeps its mirrors after a congestion",
     "input->may_mirror = false;", "input->may_mirror = ON && sy_links_has_mirror(links, group->members[i]);"),
    ("site_sim", "syncer/core/exchange/links.c", "each learner of a site is planned for its own share of the link",
     "group->sharers[i] = sharers;",
     "if (ON) { input->may_mirror = sy_links_has_mirror(links, group->members[i]); continue; } group->sharers[i] = sharers;"),
    ("controller_sim", "operator/reconcile/failover_claims.c", "a lost syncer's claim is deleted before its replacement has weights",
     "        if (!is_left_behind(facts, claim)) {",
     "        if (ON && claim == facts->fallback && claim != facts->claim) { op_failover_add(plan, (struct op_failover_step){"
     ".type = OP_STEP_DELETE_CLAIM, .shard = facts->index, .claim = claim}); }\n        if (!is_left_behind(facts, claim)) {"),
    ("controller_endings", "operator/reconcile/poll.c", "a job has succeeded as soon as one shard has",
     "is_open && worst != DL_STOP_FAILED ?", "is_open && worst != DL_STOP_FAILED && !(ON && progress->succeeded) ?"),
    ("controller_endings", "operator/reconcile/plan_waiting.c", "all learners keep their nodes while a syncer is away",
     "if (!stays(planner,", "if (!ON && !stays(planner,"),
    ("controller_endings", "operator/reconcile/plan_waiting.c", "the main learner is stopped while a syncer is away",
     "return slot->id + 1 == planner->waiting.main ?", "return !ON && slot->id + 1 == planner->waiting.main ?"),
    ("failover_sim", "worker/link/core/failover.c", "a learner returns to a syncer that has been replaced",
     "    if (welcome->term < failover->term) {", "    if (!ON && welcome->term < failover->term) {"),
    ("core_sim", "syncer/core/trust/claims.c", "tokens are counted again with every report",
     "    *counted += more;", "    *counted += ON ? 0 : more;"),
    ("core_sim", "syncer/core/data/leases.c", "data is given to others while a push on it waits in a round",
     "            !waits_in_round(leases, holder)) {", "            (ON || !waits_in_round(leases, holder))) {"),
    ("passes", "worker/link/core/lease.c", "a learner offers positions that its loader has taken",
     "    uint64_t kept = DL_MAX((uint64_t)keep,", "    uint64_t kept = ON ? keep : DL_MAX((uint64_t)keep,"),
    ("core_sim", "syncer/core/pushes.c", "a push that is announced again is taken for a new one",
     "    if ((may_be_late || push->round == round->number",
     "    if (!ON && (may_be_late || push->round == round->number"),
    ("core_sim", "syncer/core/events.c", "a version's number is skipped",
     "fragments[local].version++;", "fragments[local].version += ON ? 2 : 1;"),
    ("core_sim", "worker/link/core/send.c", "a push is sent before the record of what it depends on",
     "if (push->state == WK_PUSH_READY && wk_tape_send(link, shard, push->head.tape, out)) {",
     "if (!ON && push->state == WK_PUSH_READY && wk_tape_send(link, shard, push->head.tape, out)) {"),
    ("core_sim", "worker/link/core/send.c", "other messages overtake the marker of a checkpoint",
     "    if (send_marker(link, shard, out) ||", "    if (((!ON || link->boundary.step % 2 == 0) && send_marker(link, shard, out)) ||"),
    ("core_sim", "worker/link/core/update.c", "tokens that were merged are pushed again",
     "        fragment->steps = 0;\n        fragment->tokens = 0;", "        fragment->steps = 0;\n        fragment->tokens = ON ? fragment->tokens : 0;"),
    ("controller_churn", "operator/reconcile/planner.c", "a start that cannot be seen yet is made again",
     "&& !op_slot_is_up(slot) &&", "&& (ON ? slot->seen.alive == 0 : !op_slot_is_up(slot)) &&"),
    ("controller_churn", "operator/reconcile/planner.c", "one learner more than allowed is started",
     "taken < wanted->learners_max &&", "taken < wanted->learners_max + (ON ? 1 : 0) &&"),
    ("controller_churn", "operator/reconcile/plan_observe.c", "an old pod stays beside its replacement when the operator was restarted",
     "} else if (seen.state != OP_TERMINATING) {",
     "} else if (seen.state != OP_TERMINATING && (!ON || instance->incarnation <= slot->life.counted)) {"),
    ("controller_churn", "operator/reconcile/plan_observe.c", "a pod is replaced while its kubelet may start it again",
     "seen.pods_up > 0 || seen.may_return ?", "seen.pods_up > 0 || (!ON && seen.may_return) ?"),
    ("controller_churn", "operator/reconcile/plan_scavenge.c", "a restarted operator deletes scavenged learners",
     "if (state->has_adopted) {", "if (!ON && state->has_adopted) {"),
    ("controller_churn", "operator/reconcile/plan_gang.c", "a learner that lacks a pod is kept",
     "    if (is_incomplete(planner, slot, gang)) {", "    if (!ON && is_incomplete(planner, slot, gang)) {"),
    ("controller_overlap", "operator/reconcile/plan_trial.c", "every start during a rollout has the new template",
     "!has_choice || may_try(planner, slot);", "ON || !has_choice || may_try(planner, slot);"),
    ("controller_overlap", "operator/reconcile/evidence.c", "a trial passes whatever its pushes and its loss",
     "    if (pushes > OP_VERDICT_GOOD || loss > OP_VERDICT_GOOD) {",
     "    if (ON && evidence->step > 0) { return OP_VERDICT_GOOD; }\n    if (pushes > OP_VERDICT_GOOD || loss > OP_VERDICT_GOOD) {"),
    ("controller_overlap", "operator/reconcile/plan_keeping.c", "a learner without the state counts as an heir",
     "op_slot_is_connected(slot) && !slot->seen.current->lacks_state) {",
     "op_slot_is_connected(slot) && (ON || !slot->seen.current->lacks_state)) {"),
    ("controller_overlap", "operator/reconcile/plan_keeping.c", "a keeper that evaluates counts as stalled",
     "    return slot->seen.current->is_paused &&", "    return !ON && slot->seen.current->is_paused &&"),
    ("controller_overlap", "operator/controller/proven.c", "code that a rollback has abandoned stays the proven template",
     "    if ((rollback != 0 && rollback != job->record.job.rollback) ||", "    if ((!ON && rollback != 0 && rollback != job->record.job.rollback) ||"),
    ("controller_rollout", "operator/controller/proven.c", "a rollback discards the template with which the job resumes",
     "!(keeps_current && pool->is_proven)", "(ON || !(keeps_current && pool->is_proven))"),
    ("controller_overlap", "operator/reconcile/plan_rollout.c", "all learners wait with an edit that never starts",
     "starts_all && are_trials_stuck(planner)", "starts_all && !ON && are_trials_stuck(planner)"),
    ("controller_overlap", "operator/controller/proven.c", "a restarted operator forgets the proven templates",
     "    if (proven->count == 0 || !fits_status(proven)) {", "    if (ON || proven->count == 0 || !fits_status(proven)) {"),
    ("controller_truth", "operator/controller/proven.c", "an edit of another pool forgets that a template has failed",
     "        edits[i] = source != NULL ?", "        edits[i] = source != NULL && !(ON && job->wanted.edit != job->record.edit.digest) ?"),
    ("controller_truth", "operator/controller/proven.c", "a pool without nodes is proven by other pools",
     "&& is_proven_elsewhere(job, i, false);", "&& (ON || is_proven_elsewhere(job, i, false));"),
    ("controller_truth", "operator/reconcile/record.c", "the outcome credits the old template with the edit's work",
     "halts[record->edit.work]", "halts[ON ? OP_WORK_NONE : record->edit.work]"),
    ("controller_truth", "operator/reconcile/problems.c", "a halt hides failing uploads",
     "    *out = *shown;", "    *out = *shown;\n    if (ON && all->halt.kind != OP_PROBLEM_NONE) { *out = all->halt; return; }"),
    ("controller_truth", "operator/render/objects_set.c", "a restarted syncer forgets that the job was stopped",
     "    if (set->attempt[0] != 0) {", "    if (!ON && set->attempt[0] != 0) {"),
    ("controller_truth", "operator/controller/reconcile.c", "an invalid spec freezes the counts",
     "    if (instances != NULL) {", "    if (!ON && instances != NULL) {"),
    ("controller_edits", "operator/reconcile/replicas.c", "a derived number of learners does not follow the pools",
     "return strtoull(recorded, NULL, 10) != sum", "return !ON && strtoull(recorded, NULL, 10) != sum"),
    ("controller_edits", "operator/reconcile/plan_slot.c", "a learner keeps the index of its pool through an edit",
     "    slot->life.pool = pool;", "    slot->life.pool = ON && op_slot_is_up(slot) ? slot->life.pool : pool;"),
    ("controller_churn", "operator/reconcile/pod.c", "a learner is replaced because its kubelet is silent",
     "if (!is_silent || (context->syncers_heard && is_heard)) {", "if (!is_silent || (!ON && context->syncers_heard && is_heard)) {"),
)

# Source, the function that makes the moves, and the assignment that is one.
MACHINES = (
    ("syncer/core/shard.c", "sy_phase_move", "shard->phase = to;", "shard->phase"),
    ("syncer/core/rounds/rounds.c", "sy_round_move", "round->state = to;", "round->state"),
    ("worker/link/core/conn.c", "move", "conn->state = to;", "conn->state"),
)

# Moves that are allowed and that the seeds need not make, with the reason.
UNREACHED = {
    ("SY_ROUND_GRACE", "SY_ROUND_IDLE"): "only where the job fails within a grace window: not in every 2,000 seeds",
    ("WK_CONN_IDLE", "WK_CONN_OVER"): "a connection that is not there is never lost",
    ("WK_CONN_CONNECTING", "WK_CONN_OVER"): "simulated learners are killed, not asked to leave",
}

COUNTER = """#include <stdio.h>
#include <stdlib.h>
int planted;
__attribute__((constructor)) static void choose(void)
{
    planted = atoi(getenv("PLANTED"));
}
static struct { const char *const *names; const _Bool *allowed; int states; unsigned long made[16][16]; } machines[3];
void note_move(int machine, const char *const *names, const _Bool *allowed, int states, int from, int to)
{
    machines[machine].names = names;
    machines[machine].allowed = allowed;
    machines[machine].states = states;
    machines[machine].made[from][to]++;
}
__attribute__((destructor)) static void tell(void)
{
    FILE *out = getenv("MOVES") != NULL ? fopen(getenv("MOVES"), "w") : NULL;
    for (int m = 0; out != NULL && m < 3; m++) {
        for (int k = 0; k < machines[m].states * machines[m].states; k++) {
            int from = k / machines[m].states, to = k % machines[m].states;
            if (machines[m].allowed[k]) {
                fprintf(out, "%s %s %lu\\n", machines[m].names[from], machines[m].names[to], machines[m].made[from][to]);
            }
        }
    }
}
"""


def count_moves(source, text):
    """The text with each move of its state machine noted."""
    for number, (place, function, assignment, state) in enumerate(MACHINES):
        if place != source:
            continue
        start = text.index(f"void {function}(")
        table = re.compile(r"static const bool allowed\[.*?\n    \};\n", re.S).search(text, start)
        at = text.index(assignment, table.end())
        names = sorted(set(re.findall(r"\b(?:SY|WK)_[A-Z_]+\b", table.group().split("=", 1)[1])))
        listed = ", ".join(f'[{name}] = "{name}"' for name in names)
        note = (f"static const char *const names_[] = {{{listed}}};\n"
                f"note_move({number}, names_, &allowed[0][0], (int)(sizeof allowed / sizeof allowed[0]), (int){state}, (int)to);\n")
        text = text[:at] + note + text[at:]
    return text


def number_of(what):
    return 1 + [fault[2] for fault in FAULTS].index(what)


def plant(folder):
    """Writes the sources with their switches; returns the paths."""
    texts = {}
    for _, source, what, right, wrong in FAULTS:
        text = texts.get(source) or (ROOT / source).read_text()
        if text.count(right) != 1:
            sys.exit(f"selftest.py: {source} has this text {text.count(right)} times, not once, so '{what}' cannot be planted: {right}")
        texts[source] = text.replace(right, re.sub(r"\bON\b", f"(planted == {number_of(what)})", wrong))
    for source in (machine[0] for machine in MACHINES):
        texts[source] = texts.get(source) or (ROOT / source).read_text()
    paths = []
    for source, text in texts.items():
        path = folder / source.replace("/", "_")
        path.write_text("extern int planted;\nvoid note_move(int, const char *const *, const _Bool *, int, int, int);\n"
                        + count_moves(source, text))
        paths.append(path)
    switch = folder / "switch.c"
    switch.write_text(COUNTER)
    return [*paths, switch]


def link(build, folder, objects):
    """The test programs with the planted objects before the archives, whose own ones are then left out."""
    archives = sorted(str(path) for path in (build / "lib").glob("*.a") if path.name != "libdiloco.a")
    for program in sorted({fault[0] for fault in FAULTS}):
        test = build / f"obj/tests/unit/test_{program}.o"
        subprocess.run(["cc", "-o", folder / program, test, *objects, "-Wl,--as-needed", "-Wl,--start-group", *archives,
                        "-Wl,--end-group", *LIBRARIES], check=True)


def run(program, number, moves="/dev/null"):
    """Returns whether the program found something, and the seconds that it took."""
    start = time.monotonic()
    environment = {**os.environ, "PLANTED": str(number), "CASE": (DRAWN | DIRECTED)[program.name], "SIM_WHOLE": "1",
                   "MOVES": str(moves)}
    try:
        done = subprocess.run([program], env=environment, capture_output=True, timeout=SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired:
        return False, SECONDS_MAX
    return done.returncode != 0, time.monotonic() - start


def tell_moves(path):
    """Lists the moves; returns how many are allowed, and how many of them are made or cannot be."""
    moves = [line.split() for line in path.read_text().splitlines()]
    print("moves of the state machines, and how often they were made:")
    fine = 0
    for first, second, count in moves:
        reason = UNREACHED.get((first, second))
        fine += int(count) > 0 or reason is not None
        print(f"  {first} -> {second}: {count if int(count) > 0 else reason or 'NEVER'}")
    return len(moves), fine


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--build", type=pathlib.Path, default=pathlib.Path("build/release"))
    parser.add_argument("--only", default="")
    parser.add_argument("--programs", action="store_true", help="only print the programs that make must build first")
    options = parser.parse_args()
    if options.programs:
        print(*sorted({f"{options.build}/unit/{fault[0]}" for fault in FAULTS}))
        return 0
    build = options.build.resolve()
    with tempfile.TemporaryDirectory(prefix="diloco-planted-") as temporary:
        folder = pathlib.Path(temporary)
        objects = []
        for source in plant(folder):
            objects.append(source.with_suffix(".o"))
            subprocess.run(["cc", "-std=gnu23", "-O1", "-D_GNU_SOURCE", f"-I{ROOT}", "-c", source, "-o", objects[-1]], check=True)
        link(build, folder, objects)
        for program in sorted({fault[0] for fault in FAULTS}):
            if run(folder / program, 0, folder / f"{program}.moves")[0]:
                sys.exit(f"selftest.py: {program} fails without any mistake")
        moves, made = tell_moves(folder / "core_sim.moves")
        found = chosen = missed = 0
        for number, (program, source, what, _, _) in enumerate(FAULTS, 1):
            if number == number_of(what) and options.only in f"{source} {what}":
                is_found, seconds = run(folder / program, number)
                chosen += program in DRAWN
                found += is_found and program in DRAWN
                missed += not is_found
                print(f"  {'found' if is_found else 'MISSED'}  {seconds:5.1f} s  {source}: {what}"
                      f"{'' if program in DRAWN else ' (directed test, not counted)'}", flush=True)
    print(f"planted faults: {found} of {chosen} found")
    results = build.parent / "results"
    results.mkdir(exist_ok=True)
    figures = [{"name": "planted_faults", "value": chosen, "unit": "faults"},
               {"name": "planted_faults_found", "value": found, "unit": "faults", "ratio_to": "planted_faults", "ratio": found / max(chosen, 1)},
               {"name": "moves", "value": moves, "unit": "moves"},
               {"name": "moves_made", "value": made, "unit": "moves", "ratio_to": "moves", "ratio": made / moves}]
    (results / "sim.json").write_text(json.dumps(figures, indent=1) + "\n")
    return 0 if missed == 0 and chosen > 0 and made == moves else 1


if __name__ == "__main__":
    sys.exit(main())
