"""A learner with a loader worker, under Python's default start method. It sends torchrun a preemption notice while it
accumulates gradients, so it needs more batches before it can push its steps and leave."""

import multiprocessing
import os
import pathlib
import signal
import time

import torch

import diloco

if __name__ == "__main__":
    loader = torch.utils.data.DataLoader(torch.randn(4096, 8), batch_size=8, shuffle=True, num_workers=1)
    model = torch.nn.Linear(8, 8)
    optimizer = torch.optim.AdamW(model.parameters())
    learner = diloco.Learner(model, data=loader, optimizer=optimizer)
    for _ in learner.epochs(1):
        for step, batch in enumerate(loader, 1):
            loss = model(batch).square().mean()
            loss.backward()
            if step == 81:
                pathlib.Path("noticed").touch()
                os.kill(os.getppid(), signal.SIGTERM)
            time.sleep(1 if step >= 81 else 0)
            if step % 4 == 0:
                optimizer.step()
                optimizer.zero_grad()
                try:
                    learner.step(tokens=32, loss=loss)
                except diloco.Interrupted:
                    pathlib.Path("left").write_text(multiprocessing.get_start_method())
                    raise
