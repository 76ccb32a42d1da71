"""Compares a disturbed job of DeepSpeed learners with DeepSpeed alone: test_deepspeed.py --build DIR.

Each of the three seeds has another pair of ZeRO stages."""
import functools
import os

from zero import config, connect, deepspeed

# isort: split
import safetensors.torch
from recipes import ALPHABET, BATCH, LEARNERS, LENGTH, STEPS, RecipeJob, documents, judge, record

# isort: split
from lib.ensemble import main
from lib.torch_jobs import diloco, torch

TRAINING, HELD_OUT = documents(LENGTH + 1)
WIDTH, CONTEXT = 16, 4


class Model(torch.nn.Module):
    """Predicts a letter from the last few."""

    def __init__(self):
        super().__init__()
        self.embedding = torch.nn.Embedding(len(ALPHABET), WIDTH)
        self.layers = torch.nn.Sequential(torch.nn.Linear(CONTEXT * WIDTH, 64), torch.nn.ReLU(),
                                          torch.nn.Linear(64, len(ALPHABET)))

    def forward(self, texts):
        rows = torch.tensor([[ALPHABET.index(letter) for letter in text] for text in texts])
        windows = torch.nn.functional.pad(rows[:, :-1], (CONTEXT - 1, 0)).unfold(1, CONTEXT, 1)
        logits = self.layers(self.embedding(windows).flatten(2))
        return torch.nn.functional.cross_entropy(logits.float().flatten(0, 1), rows[:, 1:].flatten())


def train(seed, batch):
    """The same script runs alone and in the job. Returns its validation loss."""
    connect()
    torch.manual_seed(seed)
    model, stage = Model(), 1 + (seed + int(os.environ.get("DILOCO_LEARNER", 0))) % 3
    decay = {"warmup_max_lr": 0.02, "warmup_num_steps": 20, "total_num_steps": STEPS}
    engine, *_ = deepspeed.initialize(model=model, optimizer=torch.optim.AdamW(model.parameters()), config=config(
        stage, train_micro_batch_size_per_gpu=batch, scheduler={"type": "WarmupDecayLR", "params": decay}))
    loader = torch.utils.data.DataLoader(TRAINING, batch, shuffle=True)
    with diloco.Learner(engine, data=loader) as learner:
        for _ in learner.epochs(1):
            for texts in loader:
                record(texts)
                engine.backward(loss := engine(texts))
                engine.step()
                learner.step(tokens=len(texts) * LENGTH, loss=loss)
    with torch.no_grad():
        return engine(HELD_OUT).item()


def validate(export):
    model = Model()
    model.load_state_dict(safetensors.torch.load_file(export / "model.safetensors"))
    return model.bfloat16()(HELD_OUT).item()


def test_a_disturbed_job_matches_deepspeed_alone(build):
    outcomes = []
    for seed in range(3):
        with RecipeJob(build) as job:
            job.fork("alone", functools.partial(train, seed, BATCH))
            export, _ = job.train(functools.partial(train, seed, BATCH // LEARNERS))
            loss = job.call(functools.partial(validate, export))
            outcomes.append(job.outcome(TRAINING, loss, job.result("alone", 600)))
            print(f"seed {seed}: {outcomes[-1]}", flush=True)
    judge(build, "deepspeed", outcomes)


if __name__ == "__main__":
    main([test_a_disturbed_job_matches_deepspeed_alone])
