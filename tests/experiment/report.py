#!/usr/bin/env python3
"""Prints the results of experiment.py as a Markdown table, and can write it into README.md."""
from __future__ import annotations

import argparse
import json
import pathlib
import sys
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "bench"))
from collect import write_document

MARK = "<!-- tables: tests/experiment/report.py -->"
MARK_END = "<!-- end of tables -->"
COLUMNS = ["Method", "Mode", "Seeds", "Loss (range)", "Ratio", "Halfway", "Rate, floor, beta1", "Syncs",
           "Traffic saving", ""]
NOTES = {"accuracy": "accuracy {accuracy:.3f}",
         "time_ratio": "{time_ratio:.2f} of the next row's time and {fixed_fleet_ratio:.3f} of its loss",
         "payload_saving": "payload saving {payload_saving:.0f}",
         "expert_load_max": "expert load {expert_load_min:.2f} to {expert_load_max:.2f}"}


def has_steady_traffic(row: dict[str, Any]) -> bool:
    """A warm-up merges as often as the machine's speed allows, so its traffic holds for no other machine."""
    return "no sync warm-up" in row["method"]


def cells(row: dict[str, Any]) -> list[str]:
    seeds = len(row["runs"])
    return [row["method"], f"`{row['name'].removeprefix('val_loss_')}`", str(seeds),
            f"{row['value']:.3f}" + (f" ({row['spread']:.3f})" if seeds > 1 else ""),
            f"{row['ratio']:.3f}" if "ratio" in row else "",
            f"{row['halfway_ratio']:.3f}" if "halfway_ratio" in row else "",
            f"{row['rate']:g}, {row['floor']:g}, {row['beta1']:g}",
            f"{row['syncs']:.0f}", f"{row['traffic_saving']:.1f}" if has_steady_traffic(row) else "",
            ", ".join(note.format(**row) for key, note in NOTES.items() if key in row)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", nargs="?", type=pathlib.Path, default="build/results/experiment.json")
    parser.add_argument("--document", type=pathlib.Path, help="put the table between its marks")
    options = parser.parse_args()
    rows = [row for row in json.loads(options.file.read_text()) if "runs" in row]
    lines = [COLUMNS, ["---"] * len(COLUMNS), *map(cells, rows)]
    text = "\n".join(f"| {' | '.join(line)} |" for line in lines)
    print(text)
    if options.document is not None:
        write_document(options.document, text, MARK, MARK_END)


if __name__ == "__main__":
    main()
