"""A training script that test_mixed_pytorch.py runs with the old and the new package: regression_learner.py KIND.

KIND is batchnorm for a model with buffers, or seeded or stream for another loader. Its last line reports the result as
JSON.
"""
import json
import sys
import time

import diloco
import torch
from torch import nn
from torch.utils.data import DataLoader, DistributedSampler, IterableDataset, TensorDataset


class Rows(IterableDataset):
    def __iter__(self):
        return zip(inputs, targets)


torch.set_num_threads(1)
torch.manual_seed(0)
inputs = torch.randn(4096, 8)
targets = inputs @ torch.randn(8, 1)
norm = nn.BatchNorm1d(16) if sys.argv[1] == "batchnorm" else nn.Identity()
model = nn.Sequential(nn.Linear(8, 16), norm, nn.Linear(16, 1))
dataset = TensorDataset(inputs, targets)
if sys.argv[1] == "stream":
    loader = DataLoader(Rows(), batch_size=32)
elif sys.argv[1] == "seeded":
    loader = DataLoader(dataset, batch_size=32, sampler=DistributedSampler(dataset, num_replicas=1, rank=0))
else:
    loader = DataLoader(dataset, batch_size=32, shuffle=True)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.005)

with diloco.Learner(model, data=loader, optimizer=optimizer) as learner:
    assert learner.in_job
    while learner.ended is None:
        for x, y in loader:
            loss = nn.functional.mse_loss(model(x), y)
            loss.backward()
            optimizer.step()
            optimizer.zero_grad()
            time.sleep(0.02)
            if not learner.step(tokens=len(x), loss=loss):
                break
    assert learner.has_result
    assert learner.progress > 0
    peer = learner.info.recovered_from
mean = getattr(norm, "running_mean", torch.zeros(0)).tolist()
errors = {name: (nn.functional.mse_loss(model.train(is_training)(inputs), targets) / targets.var()).item()
          for name, is_training in (("eval_error", False), ("error", True))}
print(json.dumps({"peer": peer, "weights": model[0].weight.tolist(), "mean": mean, **errors}))
