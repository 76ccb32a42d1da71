"""The training script of soak_pytorch.py. Given the folder of an export, it prints that model's loss instead.

A token is followed by a fixed one three times out of four, so the lowest possible loss is known. A table of 18 M
parameters puts AdamW's moments above the size that joiners copy. It gets a gradient only now and then, like a rarely
used expert, which keeps a step cheap. The test and the learners talk through files in /notes."""
from __future__ import annotations

import contextlib
import json
import logging.handlers
import os
import pathlib
import sys
import time
from typing import Any

import torch

VOCABULARY, WIDTH, ROWS, BATCH = 256, 64, 288_000, 2048
RATE, STEP_SECONDS, TABLE_EVERY = 0.01, 0.25, 16
NOTES = pathlib.Path("/notes")
SUCCESSORS = torch.randperm(VOCABULARY, generator=torch.Generator().manual_seed(0))


class Model(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.table = torch.nn.Embedding.from_pretrained(torch.zeros(ROWS, WIDTH), freeze=False)
        self.body = torch.nn.Sequential(torch.nn.Embedding(VOCABULARY, WIDTH), torch.nn.Linear(WIDTH, VOCABULARY))

    def forward(self, count: int, trains_table: bool = False) -> torch.Tensor:
        """Return the loss on so many new tokens."""
        tokens, noise = torch.randint(VOCABULARY, (2, count))
        with torch.set_grad_enabled(trains_table):
            rows = self.table(tokens * (ROWS // VOCABULARY))
        targets = torch.where(torch.rand(count) < 0.75, SUCCESSORS[tokens], noise)
        return torch.nn.functional.cross_entropy(self.body[1](self.body[0](tokens) + rows), targets)


def evaluate(model: Model) -> float:
    torch.manual_seed(0)
    with torch.no_grad():
        return float(model(1 << 16))


def load(folder: pathlib.Path) -> Model:
    data, model = bytearray((folder / "model.safetensors").read_bytes()), Model()
    start = 8 + int.from_bytes(data[:8], "little")
    header = json.loads(data[8:start])
    model.load_state_dict({name: torch.frombuffer(data, dtype=torch.float32, count=tensor.numel(),
                                                  offset=start + header[name]["data_offsets"][0]).view_as(tensor)
                           for name, tensor in model.state_dict().items()})
    return model


def pause_if_asked(learner: Any, since: float) -> float:
    """Take the pause that the test has asked for after `since`, and return when it asked."""
    with contextlib.suppress(OSError, ValueError):
        asked = json.loads((NOTES / "pause.json").read_text())
        if asked["at"] > since and asked["learner"] in (None, learner.info.learner):
            with learner.paused() if asked["is_declared"] else contextlib.nullcontext():
                time.sleep(asked["seconds"])
            return float(asked["at"])
    return since


def train(edit: str) -> None:
    import diloco

    said = logging.handlers.BufferingHandler(10**4)
    logging.basicConfig(level=logging.INFO, handlers=[logging.StreamHandler(), said])
    torch.manual_seed(0)
    model = Model()
    optimizer = torch.optim.AdamW(model.parameters(), lr=RATE * (100 if edit.startswith("hot") else 1))
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9995)
    ema = torch.optim.swa_utils.AveragedModel(model.body, avg_fn=lambda mean, new, _: mean.lerp(new, 0.05))
    learner = diloco.Learner(model, data=False, optimizer=optimizer, state={"ema": ema})
    start = {"at": time.time(), "edit": edit, "pod": os.uname().nodename, "tokens": learner.info.tokens_all,
             "steps": learner.steps, "averaged": int(ema.n_averaged), "schedule": scheduler.last_epoch,
             "adam": max((int(state["step"]) for state in optimizer.state.values()), default=0),
             "said": [text for record in said.buffer if (text := record.getMessage()).startswith("this learner")]}
    with (NOTES / "starts.jsonl").open("a") as starts:
        starts.write(json.dumps(start) + "\n")
    paused_at, steps = time.time(), 0
    while learner.ended is None:
        began, steps = time.monotonic(), steps + 1
        if edit.startswith("crashes-later") and steps == 10:
            raise RuntimeError("this edit crashes after some steps")
        loss = model(BATCH, trains_table=steps % TABLE_EVERY == 1)
        loss.backward()
        optimizer.step()
        optimizer.zero_grad(set_to_none=True)
        scheduler.step()
        ema.update_parameters(model.body)
        if learner.step(tokens=BATCH, loss=loss):
            paused_at = pause_if_asked(learner, paused_at)
            time.sleep(max(began + STEP_SECONDS - time.monotonic(), 0))
    if learner.is_main and learner.has_result:
        model.body = ema.module
        result = {"loss": evaluate(model), "averaged": int(ema.n_averaged)}
        (diloco.results_dir() / "ema.json").write_text(json.dumps(result))


if __name__ == "__main__":
    torch.set_num_threads(1)
    if len(sys.argv) > 1:
        print(evaluate(load(pathlib.Path(sys.argv[1]))))
    else:
        train(os.environ["EDIT"])
