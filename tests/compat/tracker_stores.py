"""Reads the runs that W&B and MLflow have written offline into the working directory, as rows by the run's id."""
import collections
import importlib
import json
import pathlib
import struct

OFFLINE = {"WANDB_MODE": "offline", "WANDB_ERROR_REPORTING": "false", "WANDB_CONSOLE": "off",
           "WANDB_X_DISABLE_STATS": "true", "WANDB_X_DISABLE_META": "true", "WANDB_BASE_URL": "http://127.0.0.1:1",
           "MLFLOW_TRACKING_URI": "mlruns", "MLFLOW_ALLOW_FILE_STORE": "true", "MLFLOW_DISABLE_TELEMETRY": "true"}
BLOCK, HEADER = 32768, 7


def records(data):
    """Yields the records of a LevelDB log, which is what a .wandb file holds after its own header."""
    at, record = HEADER, b""
    while at + HEADER <= len(data):
        size, kind = struct.unpack_from("<HB", data, at + 4)
        record, at = record + data[at + HEADER:at + HEADER + size], at + HEADER + size
        if kind in (1, 4):  # A whole record, or its last part.
            yield record
            record = b""
        at += -at % BLOCK if -at % BLOCK < HEADER else 0


def wandb_runs():
    parse, runs = importlib.import_module("wandb.proto.wandb_internal_pb2").Record.FromString, {}
    for path in sorted(pathlib.Path().glob("**/offline-run-*/*.wandb")):
        runs.setdefault(path.stem, []).extend(
            {item.key or item.nested_key[0]: json.loads(item.value_json) for item in record.history.item}
            for record in map(parse, records(path.read_bytes())) if record.HasField("history"))
    return runs


def mlflow_runs():
    """Nested runs are left out."""
    client, runs = importlib.import_module("mlflow").MlflowClient(), {}
    for run in client.search_runs([experiment.experiment_id for experiment in client.search_experiments()]):
        if "mlflow.parentRunId" not in run.data.tags:
            rows = collections.defaultdict(dict)
            for name in run.data.metrics:
                for metric in client.get_metric_history(run.info.run_id, name):
                    rows[metric.timestamp, metric.step].update({name: metric.value, "status": run.info.status})
            runs[run.info.run_id] = [rows[key] for key in sorted(rows)]
    return runs
