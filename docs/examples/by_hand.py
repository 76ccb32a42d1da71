#!/usr/bin/env python3
"""An ordinary PyTorch program that also trains as a learner of a job. Run it alone, as it is:

    python3 by_hand.py 500          # steps

The lines marked with (*) make it a learner where DILOCO_JOB is set, and do nothing elsewhere. By hand:

    head -c 32 /dev/urandom | base64 > token
    diloco-syncer --job pytorch.yaml --shard 0 --listen 127.0.0.1:7000 --token-file token --state-dir state &
    export DILOCO_JOB=pytorch DILOCO_ENDPOINTS=ws://127.0.0.1:7000 DILOCO_TOKEN_FILE=token
    python3 by_hand.py & python3 by_hand.py & wait
    diloco-export --state-dir state --out final           # model.safetensors, with the model's names

Start as many as you like, kill some, start others: each continues from the merged weights. On a cluster the
operator sets these variables (docs/kubernetes.md, crds/samples/pytorch.yaml)."""
import sys
from collections.abc import Iterator

import torch

import diloco  # (*)

VOCABULARY, WIDTH, LENGTH, BATCH = 64, 32, 32, 8
STEPS = int(sys.argv[1]) if len(sys.argv) > 1 else 5000


class Model(torch.nn.Module):
    """A small language model of the ordinary kind."""

    def __init__(self) -> None:
        super().__init__()
        self.embed = torch.nn.Embedding(VOCABULARY, WIDTH)
        self.mix = torch.nn.GRU(WIDTH, WIDTH, batch_first=True)
        self.head = torch.nn.Linear(WIDTH, VOCABULARY)

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        return self.head(self.mix(self.embed(tokens))[0])


def batches() -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    """Text made of a rule: each token follows from the one before, but for some noise. Each process draws its own."""
    for _ in range(STEPS):
        tokens = torch.empty(BATCH, LENGTH + 1, dtype=torch.long)
        tokens[:, 0] = torch.randint(VOCABULARY, (BATCH,))
        for i in range(LENGTH):
            tokens[:, i + 1] = (5 * tokens[:, i] + torch.randint(3, (BATCH,))) % VOCABULARY
        yield tokens[:, :-1], tokens[:, 1:]


def main() -> None:
    torch.set_num_threads(1)
    model = Model()
    learner = diloco.Learner(model, data=False)  # (*) Loads the job's weights.
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.004, betas=(0.8, 0.95))
    for step, (inputs, targets) in enumerate(batches()):
        loss = torch.nn.functional.cross_entropy(model(inputs).flatten(0, 1), targets.flatten())
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        if step % 100 == 0:
            print(f"step {step} loss {loss.item():.3f}", flush=True)
        if not learner.step(tokens=targets.numel(), loss=loss):  # (*) Exchanges what is due. False: the job is over.
            break
    print(f"loss {loss.item():.3f} {learner.ended or 'after all steps'} {learner.metrics()}")
    learner.close()  # (*)


if __name__ == "__main__":
    main()
