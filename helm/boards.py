#!/usr/bin/env python3
"""Writes the chart's Grafana boards from the tables below: boards.py [FOLDER] (default: helm/diloco/files).

A panel is a title, a unit, its width in 24ths of the board, and its curves: a query and a legend each. Each syncer of
a job tells the whole job's figures, so `max` over its syncers is taken of these. What each counts for itself is added
up."""
import json
import pathlib
import sys

JOB = 'namespace="$namespace",diloco_job="$job"'
RATE = "[$__rate_interval]"

JOB_PANELS = [
    ("Validation loss", "none", 12, [("max(diloco_validation_loss{%s})", "validation"), ("max(diloco_loss{%s})", "training")]),
    ("Tokens a second", "short", 12, [("sum(max by (learner) (diloco_learner_tokens_per_second{%s}))", "all learners")]),
    ("Learners", "none", 8, [("max(diloco_learners_connected{%s})", "connected"), ("max(diloco_learners_wanted{%s})", "wanted"),
                             ("max(diloco_quorum_need{%s})", "quorum")]),
    ("Where the learners' time goes", "percentunit", 8, [("max(diloco_goodput_ratio{%s})", "computing"),
                                                         ("max by (for) (diloco_waiting_ratio{%s})", "waiting: {{for}}")]),
    ("Progress", "percentunit", 8, [("max(diloco_counted_tokens{%s}) / max(diloco_token_budget{%s})", "of the token budget")]),
    ("Tokens a second, by learner", "short", 8, [("max by (learner) (diloco_learner_tokens_per_second{%s})", "learner {{learner}}")]),
    ("Tokens a second, by pool and site", "short", 8,
     [("sum by (pool, site) (max by (learner, pool, site) (diloco_learner_tokens_per_second{%s}))", "{{pool}} {{site}}")]),
    ("Versions behind, by learner", "none", 8, [("max by (learner) (diloco_learner_versions_behind{%s})", "learner {{learner}}")]),
    ("Merged share", "percentunit", 12, [("avg(diloco_merged_ratio{%s})", "job"),
                                         ("avg by (learner) (diloco_learner_merged_ratio{%s})", "learner {{learner}}")]),
    ("Link bandwidth, by learner", "Bps", 12,
     [("min by (learner, direction) (diloco_learner_link_bytes_per_second{%s})", "learner {{learner}} {{direction}}")]),
    ("Rounds merged a second", "none", 8, [("sum(rate(diloco_rounds_merged_total{%s}" + RATE + "))", "rounds")]),
    ("What becomes of pushes, a second", "none", 8, [("sum by (verdict) (rate(diloco_pushes_total{%s}" + RATE + "))", "{{verdict}}")]),
    ("How long a round takes", "s", 8, [("max by (stage) (diloco_round_mean_seconds{%s})", "{{stage}}")]),
    ("Traffic of the syncers", "Bps", 8, [("sum(rate(diloco_received_bytes_total{%s}" + RATE + "))", "received"),
                                          ("sum(rate(diloco_sent_bytes_total{%s}" + RATE + "))", "sent")]),
    ("Stored versions", "bytes", 8, [("sum(diloco_store_bytes{%s})", "on disk")]),
    ("Learners that left, and failed writes", "none", 8, [("sum by (reason) (increase(diloco_leaves_total{%s}" + RATE + "))", "left: {{reason}}"),
                                                          ("sum(increase(diloco_commit_failures_total{%s}" + RATE + "))", "failed writes")]),
]
OPERATOR_PANELS = [
    ("Jobs by phase", "none", 12, [("max by (phase) (diloco_jobs)", "{{phase}}")]),
    ("Pods of jobs", "none", 6, [("max(diloco_pods)", "pods")]),
    ("Who works", "none", 6, [("max by (pod) (leader_election_master_status)", "{{pod}}")]),
    ("Turns a second, by result", "none", 8, [("sum by (result) (rate(controller_runtime_reconcile_total" + RATE + "))", "{{result}}")]),
    ("Length of a turn, 99 of 100", "s", 8,
     [("histogram_quantile(0.99, sum by (le) (rate(controller_runtime_reconcile_time_seconds_bucket" + RATE + ")))", "turn")]),
    ("Requests to the API server a second", "none", 8, [("sum by (code) (rate(rest_client_requests_total" + RATE + "))", "{{code}}")]),
    ("Jobs that wait for a turn", "none", 12, [("max(workqueue_depth)", "waiting")]),
    ("Memory", "bytes", 12, [("process_resident_memory_bytes{pod=~\".*diloco-operator.*\"}", "{{pod}}")]),
]


def variable(name, query):
    return {"name": name, "type": "query", "datasource": {"type": "prometheus", "uid": "${source}"}, "refresh": 2, "sort": 1,
            "query": {"query": query, "refId": name}, "definition": query}


def panels(table):
    made, x, y = [], 0, 0
    for number, (title, unit, width, curves) in enumerate(table, 1):
        if x + width > 24:
            x, y = 0, y + 8
        made.append({
            "id": number, "type": "timeseries", "title": title, "gridPos": {"x": x, "y": y, "w": width, "h": 8},
            "datasource": {"type": "prometheus", "uid": "${source}"},
            "fieldConfig": {"defaults": {"unit": unit, "custom": {"fillOpacity": 5, "showPoints": "never"}}, "overrides": []},
            "options": {"tooltip": {"mode": "multi"}, "legend": {"displayMode": "list", "placement": "bottom"}},
            "targets": [{"refId": chr(ord("A") + i), "expr": query.replace("%s", JOB), "legendFormat": legend}
                        for i, (query, legend) in enumerate(curves)]})
        x += width
    return made


def board(uid, title, table, variables):
    return {"uid": uid, "title": title, "tags": ["diloco"], "schemaVersion": 39, "refresh": "30s", "time": {"from": "now-6h", "to": "now"},
            "templating": {"list": [{"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"}, *variables]},
            "panels": panels(table)}


BOARDS = {
    "board-job.json": board("diloco-job", "DiLoCo job", JOB_PANELS, [
        variable("namespace", "label_values(diloco_tokens_total, namespace)"),
        variable("job", 'label_values(diloco_tokens_total{namespace="$namespace"}, diloco_job)')]),
    "board-operator.json": board("diloco-operator", "DiLoCo operator", OPERATOR_PANELS, []),
}

if __name__ == "__main__":
    folder = pathlib.Path(sys.argv[1]) if len(sys.argv) > 1 else pathlib.Path(__file__).parent / "diloco" / "files"
    for name, content in BOARDS.items():
        (folder / name).write_text(json.dumps(content, indent=1) + "\n", encoding="utf-8")
