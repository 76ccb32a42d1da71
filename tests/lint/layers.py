#!/usr/bin/env python3
"""Who may include whom: layers.py ROOT. One table, by folder; docs/internals.md explains it. Fails when it
looked at nothing."""
import pathlib
import re
import sys

BASE = "common/*"  # The headers directly in common/, without its subfolders.
RUN = ("common", "operator/reconcile", "operator/poller", "cli/run_folder")
# Folder -> what its files may include besides headers of the folder itself: folders with all below them, or single
# headers. A file belongs to the longest folder that holds it.
MAY = {
    "common": (),
    "common/auth": (BASE,),
    "common/bucket": (BASE, "common/os", "common/spec"),
    "common/hash": (BASE,),
    "common/net": (BASE, "common/hash"),
    "common/os": (BASE,),
    "common/page": (BASE,),
    "common/status": (BASE, "common/spec", "common/text", "common/wire"),
    "common/text": (BASE,),
    "common/transport": (BASE, "common/auth", "common/net", "common/os", "common/text", "common/wire"),
    "syncer": ("common", "syncer"),
    "syncer/core": ("common", "syncer/merge"),
    "syncer/merge": ("common",),
    "syncer/history": ("common",),
    "syncer/store": ("common", "syncer/core", "syncer/merge/state.h", "syncer/merge/stream.h"),
    "syncer/versions": ("common", "syncer/core", "syncer/merge", "syncer/store"),
    "syncer/net": ("common",),
    "syncer/gateway": ("common", "syncer/net/listen.h"),
    "syncer/site": ("common", "syncer/net/listen.h", "syncer/gateway/window.h", "syncer/gateway/bond.h"),
    "syncer/site/core": ("common", "syncer/core/trust/guard.h", "syncer/merge"),
    "syncer/artifacts": ("common",),
    "syncer/export": ("common", "syncer/artifacts", "syncer/store", "syncer/net/listen.h"),
    "syncer/export/main_diloco_export.c": ("common", "syncer/export", "syncer/backup/listing.h"),
    "syncer/failover": ("common", "syncer/core/gap.h", "syncer/store"),
    "syncer/backup": ("common", "syncer/artifacts", "syncer/store", "syncer/export", "syncer/failover/import.h"),
    "worker": ("common", "worker/link/diloco.h", "worker/train", "worker/data", "worker/model"),
    "worker/agent": (BASE, "worker/python/diloco/_core"),
    "worker/link": ("common",),
    "worker/link/core": ("common", "worker/link/diloco.h"),  # The header has what trainers and the core both see.
    "worker/link/net": ("common", "worker/link/core"),
    "worker/link/peers": ("common", "worker/link/core", "worker/link/net"),
    "operator": ("common", "operator", "syncer/site/relay.h"),
    "cli/commands": ("common", "operator", "cli"),
    "operator/kube": ("common",),
    "operator/reconcile": ("common",),
    "operator/render": ("common", "operator/reconcile"),
    "operator/poller": ("common", "operator/reconcile"),
    "cli/process": ("common",),
    "cli/run_folder": (*RUN, "operator/render"),
    "cli/view": RUN,
    "cli/chaos": (*RUN, "cli/view"),
    "cli/supervisor": (*RUN, "cli/process", "cli/view", "cli/chaos", "syncer/gateway/gateway.h", "syncer/site/relay.h"),
    "cli/cluster": (*RUN, "operator/render", "operator/kube", "cli/view", "cli/chaos", "operator/controller/options.h",
                    "syncer/artifacts/files.h", "syncer/export/fetch.h"),
    "cli/backend": ("common", "operator/kube", "operator/poller", "cli/run_folder", "cli/view", "cli/chaos", "cli/cluster"),
    "cli/submit": (*RUN, "operator/render", "cli/process", "cli/cluster", "cli/backend", "operator/controller/options.h"),
    "operator/controller": ("common", "operator/reconcile", "operator/render", "operator/kube"),
    "sim": ("common", "syncer/core", "syncer/failover/election.h", "syncer/merge/sum.h", "syncer/site/core",
            "worker/link/core"),
    "sim/replay": ("common", "syncer/core", "syncer/merge", "syncer/store", "worker/link/core", "worker/train", "worker/data",
               "worker/model"),
    "sim/forecast": ("common", "sim/plan", "sim/faults.h"),
    "tests": ("common", "syncer", "worker", "operator", "cli", "sim"),
    "docs": ("worker/link/diloco.h",),
}
# Folder -> its modules from the bottom up. A module may include only those before it. syncer/README.md explains them.
ORDER = {
    "operator/reconcile": [
        "quantity", "admission",
        "size", "evidence", "plan", "plan_state", "plan_slot", "plan_changes", "plan_ending", "plan_backoff",
        "plan_keeping", "plan_size", "plan_nodes", "plan_join", "plan_gang", "plan_supply", "plan_fallback", "plan_trial",
        "plan_refusal", "plan_health", "plan_pools", "plan_order", "plan_scavenge", "plan_yield", "plan_quota",
        "plan_evaluator", "plan_waiting", "plan_rollout", "plan_observe", "plan_script", "plan_shutdown",
        "plan_report", "plan_saved", "planner",
        "agent", "poll", "labels", "claim", "outage", "replicas", "end_reasons", "image", "pod",
        "pod_events", "pod_start", "pod_wait", "devices", "victims",
        "problem_kind", "storage_problem", "export", "syncer_set", "flaws", "usage", "outcome", "conditions",
        "problem", "problems", "crossing", "pool_edit", "record", "guest", "failover",
    ],
    "operator/controller": [
        "options", "context", "devices", "job", "request", "life", "cache", "turn", "neighbors",
        "shape", "sizing", "token", "progress", "proven", "images", "deletion", "resize", "owned", "setup", "expose", "admission",
        "occupancy", "waiter", "reclaim",
        "workers", "waits", "agents", "spares", "start", "assign", "ends", "usage", "pods", "syncers", "export",
        "saved", "status", "zones", "unchanged", "intake", "reconcile", "controller",
    ],
    "cli/supervisor": [
        "options", "context", "failures", "demand", "outcome", "endpoints", "listen", "relay", "ranks", "launch",
        "children", "usage", "faults", "watch", "disturb", "guest", "signals", "display", "commands", "report", "finish",
        "supervisor",
    ],
    "cli/cluster": [
        "job_object", "cluster", "starting", "download", "checkpoints", "rollback", "chaos",
        "pod_log", "saved_logs", "stored_logs", "job_folder", "logs", "follow",
    ],
    "cli/backend": ["target", "checkpoints", "run", "job", "inviter", "dashboard"],
    "cli/submit": [
        "credentials", "listing", "archive", "difference", "yaml_tree", "manifests", "resume", "guest",
        "cluster", "shared_claims", "readiness", "code", "join", "start", "change",
    ],
    "cli/commands": ["cli", "options", "check_sizes", "cmd", "main"],
    "worker/link/core": [
        "link", "offer", "hang", "product", "orthogonal",
        "state", "notes", "conn", "shard_counts", "job", "ending", "waits", "tape", "failover", "flush",
        "fragment", "missed", "adaptive", "deferred", "push", "update",
        "lease", "bookmarks", "recover", "welcome", "inbound", "send", "connect", "step", "view", "life",
        "stage", "tasks", "arithmetic", "store",
    ],
    "syncer/core": [
        "gap", "tuner", "load", "divergence", "cross_check", "guard", "ledger", "id_leases", "revisions",
        "abandoned", "core",
        "queue", "shard", "roster", "billing", "placement", "reports", "medians", "links", "idleness",
        "rounds", "cycle", "exchange", "updates", "stream", "peers", "holds",
        "claims", "other_shards", "count", "stall", "passes", "leases", "nans", "losses", "batches", "steps", "stage",
        "pace", "warmup", "grace", "cut", "ballot",
        "state", "admission", "momentum", "outage", "weight", "standing", "influence", "blame",
        "pulls", "closing", "flush", "seed", "finish", "settle",
        "members", "pushes", "events", "actions", "totals", "lost_work", "shortfall", "view", "check", "life",
        "coverage", "audit", "warnings", "sharing",
    ],
    "syncer/server": [
        "server", "conn_state", "process", "access_state", "http_state", "fragments", "lifetime",
        "timer", "files", "audit", "events", "times", "totals", "tape", "tls", "socket", "cpu", "incoming", "layout",
        "site_code", "sites", "orders", "checkpoint", "final_upload", "history",
        "conn", "quantize", "relayed", "writer", "transmit", "sums", "resume",
        "access", "admission", "watchdog", "replicate", "takeover", "arguments", "artifacts",
        "bookmarks", "inbound", "rounds", "reader", "ending",
        "status", "metrics", "pages", "http", "health",
        "state", "shell",
    ],
}
# Member of sy_server -> the modules that may write it. Any other member belongs to the module of the same name.
SET_AT_START = ("options", "spec", "is_electing", "started_ns", "context", "run_actions", "core", "store", "pipeline",
                "buffers", "members_max", "epoch", "run")
WRITERS = {
    **dict.fromkeys(SET_AT_START, ("state", "shell")),
    **dict.fromkeys(("fatal", "counters", "refusals"), ORDER["syncer/server"]),
    "now_ns": ("shell", "reader", "health"),  # Where the event loop calls back.
    "fragments->held": ("fragments", "incoming", "times", "rounds", "state"),
    "conns": ("conn",), "checkpoints": ("checkpoint",), "sockets": ("socket",), "past": ("history",),
    "mirrors": ("quantize",), "replication": ("replicate",), "takeover": ("takeover", "shell"),
}
# Folder -> the variable whose member MODULE only the module of that name may write.
OWNED_THROUGH = {"operator/controller": "job", "cli/supervisor": "s"}
# The same for wk_link, whose initial values life.c sets.
LINK_WRITERS = {
    **dict.fromkeys(("fragments", "pushes"), ("fragment", "missed", "adaptive", "deferred", "push", "update")),
    "identity": ("life",), "shards": ("life",), "terms": ("welcome",), "boundary": ("step",), "data": ("lease",),
    "conns": ("conn",), "contact": ("conn",), "out": ("send",), "evaluations": ("send",), "warnings": ("send",),
    "in": ("inbound",), "counts": ("shard_counts",),
}
# Cores decide and do no I/O: they include none of these headers.
PURE = ("common/status", "syncer/backup/catalog.c", "syncer/core", "syncer/merge", "syncer/history", "worker/link/core",
        "syncer/artifacts/keeper.c", "syncer/failover/election.c", "syncer/failover/record.c", "syncer/site/core",
        "syncer/artifacts/names.c", "syncer/artifacts/index.c", "syncer/artifacts/rules.c", "syncer/artifacts/lead.c",
        "operator/reconcile", "operator/render", "sim/*", "sim/plan")
IMPURE = {"sys/socket.h", "sys/epoll.h", "poll.h", "fcntl.h", "unistd.h", "curl/curl.h", "libwebsockets.h", "sqlite3.h",
          "common/clock.h", "common/log.h", "signal.h", "netdb.h", "time.h"}

INCLUDE = re.compile(r'^\s*#\s*(?:include|embed)\s+([<"])([^>"]+)[>"]')

PATH = r"(?:\w+->)*server->(?P<member>\w+)(?P<field>->\w+)?(?:->\w+|\.\w+|\[(?:[^][]|\[[^]]*\])*\])*"
# An assignment, an address handed to a call that fills or frees it, and an alias that is not const.
WRITES = [re.compile(pattern) for pattern in (
    PATH + r"\s*(?:[-+*/|&]?=(?!=)|\+\+|--)",
    r"(?:\+\+|--|\b(?:dl_take|free|memset|memcpy|snprintf|TAILQ_(?:INIT|INSERT\w+|REMOVE))\(&?)" + PATH,
    r"(?<!const )\bstruct \w+ \*\w+ =\s*&" + PATH,
    r"(?<!const )\bstruct \w+ \*\w+ =\s*(?:\w+->)*server->(?P<member>\w+)(?P<field>);")]


def within(name, place):
    if place.endswith("/*"):
        return name.rpartition("/")[0] == place[:-2]
    return name == place or name.startswith(place + "/")


def module_of(name, order):
    """A file that the order omits, such as guard_vote.c, belongs to the module that its name begins with."""
    stem = pathlib.Path(name).stem
    return stem if stem in order else stem.partition("_")[0]


def goes_up(name, target):
    """Whether an include breaks the order of its folder. A module that the order omits breaks it too."""
    folder = "syncer/core" if within(name, "syncer/core") else name.rpartition("/")[0]  # One order for its subfolders.
    order = ORDER.get(folder)
    if order is None or not within(target, folder):
        return False
    source, included = module_of(name, order), module_of(target, order)
    return source not in order or included not in order[:order.index(source) + 1]


def foreign_writes(name, text):
    """Where a module of the server writes state that another one owns."""
    module = module_of(name, ORDER["syncer/server"])
    for match in (match for pattern in WRITES for match in pattern.finditer(text)):
        member = match["member"]
        writers = WRITERS.get(member + (match["field"] or ""), WRITERS.get(member, (member,)))
        if module not in writers:
            number = text.count("\n", 0, match.start()) + 1
            yield f"{name}:{number}: writes server->{member}, which belongs to {' and '.join(writers)}"


def foreign_module_writes(name, text, folder):
    """Where a module writes state that another one owns: job->MODULE is MODULE's."""
    order, variable = ORDER[folder], OWNED_THROUGH[folder]
    patterns = (pattern.pattern.replace("server->", rf"\b{variable}->") for pattern in WRITES)
    for match in (match for pattern in patterns for match in re.finditer(pattern, text)):
        member = match["member"]
        if member in order and member != module_of(name, order):
            number = text.count("\n", 0, match.start()) + 1
            yield f"{name}:{number}: writes {variable}->{member}, which belongs to {member}"


LINK_WRITES = [re.compile(pattern.pattern.replace("server->", "link->")) for pattern in WRITES]


def foreign_link_writes(name, text):
    """Where a module of the learner's core writes state that another one owns."""
    module = module_of(name, ORDER["worker/link/core"])
    for match in (match for pattern in LINK_WRITES for match in pattern.finditer(text)):
        writers = LINK_WRITERS.get(match["member"], (match["member"],))
        if module not in (*writers, "life"):
            number = text.count("\n", 0, match.start()) + 1
            yield f"{name}:{number}: writes link->{match['member']}, which belongs to {' and '.join(writers)}"


PLANNER_WRITES = [re.compile(pattern.pattern.replace("server->", rf"\b{path}")) for pattern in WRITES for path in (
    r"(?:slot|victim)->", r"planner->(?:evaluator|\w+ers\[\w+\])\.", r"planner->(?!evaluator\b|\w+ers\b|plan\b)")]


def foreign_planner_writes(name, text, state):
    """Where a module of the planner writes a member that `state`, the text of plan_state.h, gives to another one."""
    module = pathlib.Path(name).stem
    owners = {member: owner for members, owner in re.findall(r"(.*;) +/\* (plan_\w+) \*/", state)
              for member in re.findall(r"(\w+)[,;[]", members)}
    for match in (match for pattern in PLANNER_WRITES for match in pattern.finditer(text)):
        owner = owners.get(match["member"], "planner")
        if module not in (owner, "plan_saved") and not match[0].startswith("free("):
            number = text.count("\n", 0, match.start()) + 1
            yield f"{name}:{number}: writes {match['member']}, which belongs to {owner}"


def main():
    root = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else ".")
    faults = []
    includes = 0
    tops = {place.split("/")[0] for place in MAY}
    for path in sorted(path for top in tops for ending in ("*.[ch]", "*.inc") for path in (root / top).rglob(ending)):
        name = path.relative_to(root).as_posix()
        room = max((place for place in MAY if within(name, place)), key=len)
        text = path.read_text(encoding="utf-8")
        if within(name, "syncer/server"):
            faults += foreign_writes(name, text)
        if room in OWNED_THROUGH:
            faults += foreign_module_writes(name, text, room)
        if name.startswith("operator/reconcile/plan"):
            faults += foreign_planner_writes(name, text, path.with_name("plan_state.h").read_text(encoding="utf-8"))
        if within(name, "worker/link/core"):
            faults += foreign_link_writes(name, text)
        for number, line in enumerate(text.splitlines(), 1):
            match = INCLUDE.match(line)
            if not match:
                continue
            includes += 1
            target = match.group(2)
            is_ours = match.group(1) == '"' and target.split("/")[0] in tops
            if is_ours and not any(within(target, place) for place in (room, *MAY[room])):
                faults.append(f"{name}:{number}: {room} may not include {target}")
            if goes_up(name, target):
                faults.append(f"{name}:{number}: may not include {target}, which is not before it in ORDER")
            if any(within(name, pure) for pure in PURE) and target in IMPURE:
                faults.append(f"{name}:{number}: a core without I/O includes {target}")
    if includes == 0:
        faults.append("layers: found no include at all; wrong folder?")
    for fault in faults:
        print(fault)
    print(f"layers: {includes} includes, {len(faults)} faults")
    return 1 if faults else 0


sys.exit(main())
