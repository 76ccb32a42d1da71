"""Converts an export to a checkpoint of torch.distributed.checkpoint, which torchtitan loads as initial_load_path."""
from __future__ import annotations

import argparse
import importlib
import json
import pathlib
import sys
import tempfile
import warnings

import safetensors.torch


def _convert(export: pathlib.Path, out: pathlib.Path) -> int:
    """Return the number of tensors."""
    if out.exists():
        raise FileExistsError(f"{out} exists: name a new folder")
    index = export / "model.safetensors.index.json"
    files = set(json.loads(index.read_bytes())["weight_map"].values()) if index.exists() else {"model.safetensors"}
    tensors = {name: tensor for file in sorted(files)
               for name, tensor in safetensors.torch.load_file(export / file).items()}
    out.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=out.parent) as scratch:
        draft = pathlib.Path(scratch, "checkpoint")
        importlib.import_module("torch.distributed.checkpoint").save(tensors, checkpoint_id=draft, no_dist=True)
        draft.rename(out)
    return len(tensors)


def _main() -> None:
    parser = argparse.ArgumentParser("python3 -m diloco.to_dcp", description=__doc__)
    parser.add_argument("export", type=pathlib.Path, help="the folder with model.safetensors or its index")
    parser.add_argument("out", type=pathlib.Path, help="a new folder for the checkpoint")
    options = parser.parse_args()
    warnings.filterwarnings("ignore", "torch.distributed is disabled")
    try:
        print(f"{options.out}: {_convert(options.export, options.out)} tensors")
    except (OSError, ValueError, KeyError, safetensors.SafetensorError) as error:
        sys.exit(f"cannot convert {options.export}: {error}")


if __name__ == "__main__":
    _main()
