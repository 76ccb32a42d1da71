#!/usr/bin/env python3
"""The export is the whole model, and every step reaches it: buffers, frozen weights, files, large fragments."""
import functools
import os
import pathlib
import subprocess
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import hub_timeout  # noqa: F401
from lib.ensemble import check, main
from lib.patience import stretched
from lib.torch_jobs import LOSSLESS, Job, check_close, diloco, refusal, shard, torch

# isort: split
import timm
import tokenizers
import transformers
from torch import nn
from transformers import GPT2LMHeadModel

from diloco._model import description, pretrained, unexchanged
from diloco._optim import adapter, family, rare_rows

RESNET = "hf-hub:timm/resnet18.a1_in1k@491b427b45c94c7fb0e78b5474cc919aff584bbf"


def fit(model, loss_of, rate=0.01, decay_steps=float("inf"), **arguments):
    """Trains to the job's end, and saves the final state dict as UID.pt."""
    optimizer = torch.optim.AdamW([own for own in model.parameters() if own.requires_grad], lr=rate)
    with diloco.Learner(model, optimizer=optimizer, **arguments) as learner:
        while not learner.ended:
            optimizer.param_groups[0]["lr"] = rate * max(1 - learner.info.step / decay_steps, 0)
            loss_of(model).backward()
            optimizer.step()
            optimizer.zero_grad()
            time.sleep(0.003)
            learner.step(tokens=1)
    state = {name: unexchanged.whole(tensor) for name, tensor in model.state_dict().items()}
    if learner.ranks.is_leader:
        torch.save(state, f"{os.environ['DILOCO_UID']}.pt")


def normalized(frozen=0):
    torch.manual_seed(0)
    model = nn.Sequential(nn.BatchNorm1d(8), nn.Linear(8, 8))
    if frozen:
        model.frozen = nn.Parameter(torch.rand(frozen), requires_grad=False)
    return model


DEVIATIONS = torch.tensor([0, 1e-3, 0.1, 1, 1, 10, 100, 100])


def regression(model):
    return (model(5000 + DEVIATIONS * torch.randn(64, 8)) - 1).square().mean()


def count_steps(rows):
    model = shard(nn.ParameterList([torch.zeros(rows, 1024)]))
    torch.set_default_device("meta")  # Host buffers must not follow it.
    with diloco.Learner(model, data_parallel=1) as learner, torch.no_grad():
        while not learner.ended:
            model[0].to_local().add_(1)
            learner.step(tokens=1)


def test_fragments_of_every_size_keep_all_steps(build):
    """Both sides of one chunk of a message (2^18 values), of streamed merges (2^20), and of 2^24."""
    for rows in (255, 257, 1023, 1024, 16383, 16384):
        with Job(build, 4, learners=1, **LOSSLESS) as job:
            job.train(functools.partial(count_steps, rows), ranks=2)
            kept = job.export()["0"]
            check(kept.min() == kept.max() >= 4, f"{rows} rows: {kept.min()} to {kept.max()} of 4 steps")


def test_buffers_under_lossy_settings(build):
    """Statistics stay right and constants exact, despite 4-bit pushes, outer momentum and outer weight decay."""
    constants = {"mask": torch.full((4, 4), -torch.inf).triu(1), "lowest": torch.tensor(torch.finfo().min),
                 "primes": torch.tensor([2**61 - 1, 2**24, 2**24 + 1, 257]), "flags": torch.tensor([True, False]),
                 "precise": torch.tensor([0.1], dtype=torch.float64), "table": torch.linspace(0, 1, 300),
                 "empty": torch.zeros(0), "rotations": torch.tensor([1j]), "repeated": torch.arange(3).expand(2, 3)}

    def train():
        model = normalized()
        for name, tensor in constants.items():
            model.register_buffer(name, tensor)
        fit(model, regression)

    outer = {"type": "nesterov", "learningRate": 0.7, "weightDecay": 0.1}
    with Job(build, fragments=4, compression="int4", broadcastCompression="bf16", outerOptimizer=outer) as job:
        for number in (0, 1):
            job.fork_learner(f"learner{number}", number, train)
            job.until(lambda number=number: job.learner(number)["step"] > 100, "a hundred steps")
        job.post("/finish")
        job.result("learner1.0")
        for state in (job.export(), job.load("learner1.pt")):
            check_close({name: state[name] for name in constants}, constants, "constants")
            check(((state["0.running_mean"] - 5000).abs() < 100).all(), f"{state['0.running_mean']}")
            check(state["0.running_var"].sqrt().allclose(DEVIATIONS, 0.2, 1), f"{state['0.running_var']}")
            check(state["0.num_batches_tracked"] > 100, f"{state['0.num_batches_tracked']}")


def test_frozen_weights_on_both_sides_of_the_limit(build):
    """The syncer keeps small ones. Larger ones are reported as missing, unless the learner's file has them."""
    for extra in (0, 1):
        with Job(build, 8, learners=1, **LOSSLESS) as job:
            size = description.SENT_MIN // 4 + extra
            job.train(lambda size=size: fit(shard(normalized(size)), regression), ranks=2)
            is_missing = "frozen" not in job.export()
            check(is_missing == ("lacks 1 frozen" in job.export_log) == bool(extra), job.export_log)
            check_close(job.export(as_local_run=True), job.load("learner.pt"), "the complete export", 1e-6)


def test_other_frozen_weights_are_refused(build):
    def other():
        model = normalized(10)
        model.frozen[3] += 0.1
        return refusal(lambda: diloco.Learner(model))

    with Job(build, learners=1) as job:
        job.fork_learner("right", 0, lambda: fit(normalized(10), regression))
        job.until(lambda: job.status()["round"] > 3, "some rounds")
        job.fork_learner("other", 1, other)
        check("frozen weights" in job.result("other.0"), job.result("other.0"))
    for size in (unexchanged.ROW - 1, unexchanged.CHUNK, unexchanged.CHUNK + 1):
        values = torch.rand(size)
        before = unexchanged.digest(values)
        check(before == unexchanged.digest(values.bfloat16()) != unexchanged.digest(values.flip(0)), f"{size}")
        values[-1] += 1
        check(before != unexchanged.digest(values), f"the last of {size} elements")


def test_tensors_that_change_outside_the_exchange(build):
    """A frozen moving average and a buffer that grows: the learner warns, and the export has their last values."""
    def train(named):
        def loss_of(model):
            model.frozen.data.lerp_(model[1].bias.data, 0.5)
            if not named:
                model.history = torch.cat([model.history, torch.ones(1)])
            return regression(model)

        model = normalized(8)
        model.register_buffer("history", torch.ones(1))
        fit(model, loss_of, buffers=named)

    for named in ([], ["frozen"]):
        with Job(build, 8, learners=1, **LOSSLESS) as job:
            job.train(functools.partial(train, named))
            check(("frozen and 1 more tensors change" in job.log("learner.0")) == (not named), job.log("learner.0"))
            check_close(job.export(as_local_run=not named), job.load("learner.pt"), f"buffers={named}", 1e-6)


def test_a_job_that_began_without_buffers(build):
    """It has the layout of version 0.1. A learner with default settings joins it, and completes the export."""
    def without():
        os.environ["DILOCO_RUN"] = ""
        diloco.parameters.exchanged = functools.partial(diloco.parameters.exchanged, all_buffers=False)
        fit(normalized(), regression)

    with Job(build) as job:
        for number, function in enumerate((without, lambda: fit(normalized(), regression))):
            job.fork_learner(f"learner{number}", number, function)
            job.until(lambda number=number: job.learner(number)["step"] > 20, "twenty steps")
        job.post("/finish")
        job.result("learner1.0")
        check("0.running_mean" not in job.export() and "0.running_mean" in job.export_log, "untrained statistics")
        check_close(job.export(as_local_run=True), job.load("learner1.pt"), "the export")


def test_steps_after_the_end_are_undone(build):
    def train():
        model = normalized()
        optimizer = torch.optim.AdamW(model.parameters())
        with diloco.Learner(model, optimizer=optimizer) as learner:
            for _ in range(30):
                regression(model).backward()
                optimizer.step()
                learner.step(tokens=1)
                time.sleep(0.01)
        torch.save(model.state_dict(), "own.pt")

    with Job(build, 4, learners=1, **LOSSLESS) as job:
        job.train(train)
        check_close(job.export(), job.load("own.pt"), "the export", 1e-6)
        check(job.log("learner.0").count("after the end of the job") == 1, job.log("learner.0"))


def test_merged_steps_add_up_below_the_precision_of_bfloat16(build):
    """Each step moves the parameter by one unit in the last place, and the merge takes an eighth of that."""
    def train():
        model = nn.ParameterList([torch.ones(4, dtype=torch.bfloat16)])
        optimizer = torch.optim.SGD(model.parameters(), lr=2**-7)
        with diloco.Learner(model, optimizer=optimizer) as learner:
            while not learner.ended:
                model[0].grad = -torch.ones_like(model[0])
                optimizer.step()
                learner.step(tokens=1)
        return model[0][0].item()

    with Job(build, 32, learners=1, outerOptimizer={"learningRate": 0.125}, **LOSSLESS) as job:
        own = job.train(train)
        steps = (job.export()["0"][0].item() - 1) * 2**10
        check(own == 1 + 2**-5 and round(steps, 1) in (32, 33), f"{own}, {steps} steps")


def test_config_and_tokenizer_come_from_the_syncer(build):
    def train():
        model = GPT2LMHeadModel(transformers.GPT2Config(vocab_size=8, n_positions=8, n_embd=8, n_layer=1, n_head=1))
        words = tokenizers.Tokenizer(tokenizers.models.WordLevel({"no": 0, "yes": 5}, "no"))
        ids = torch.arange(8)[None]
        fit(nn.DataParallel(model), lambda model: model(ids, labels=ids).loss,
            tokenizer=transformers.PreTrainedTokenizerFast(tokenizer_object=words))
        torch.save(model.state_dict(), "own.pt")

    def load():
        model = transformers.AutoModelForCausalLM.from_pretrained("final")
        check_close(model.state_dict(), torch.load("own.pt"), "from_pretrained")
        ids = transformers.PreTrainedTokenizerFast.from_pretrained("final")("yes").input_ids
        return model.lm_head.weight is model.transformer.wte.weight, model.config.architectures, ids

    with Job(build, 4, learners=1, **LOSSLESS) as job:
        job.train(train)
        check_close(job.export(), job.load("own.pt"), "tied weights under both names")
        loaded = job.call(load)
        check(loaded == [True, ["GPT2LMHeadModel"], [5]], f"{loaded}")


def test_files_belong_to_the_weights_beside_them(build):
    """A second stage changes a file. Its checkpoint and a rollback give the first one's, and edits are kept."""
    class Saved(str):
        def save_pretrained(self, folder):
            pathlib.Path(folder, "config.json").write_text(self)

    def start(number, text):
        job.fork_learner(text, number, lambda: fit(normalized(), regression, tokenizer=Saved(text)))
        job.until(lambda: (job.learner(number) or {}).get("step", 0) > 30, f"steps of {text}")

    def export(*arguments):
        command = [job.bin / "diloco-export", "--state-dir", job.folder / "state-0", *arguments]
        return subprocess.check_output(command, timeout=stretched(60), stderr=subprocess.STDOUT, text=True)

    with Job(build, learners=3, interval=4) as job:
        final = job.folder / "final"
        start(0, "first")
        job.post("/checkpoint?name=early")
        job.until(lambda: '"early"' in job.get("/checkpoints"), "the checkpoint")
        start(1, "second")
        check("disagree about the model: config.json" in job.log("syncer-0"), "no warning")
        export("--out", final)
        check((final / "config.json").read_text() == "first", "half of the learners have changed it")
        job.processes["first.0"].kill()
        job.until(lambda: "description from learner=1" in job.log("syncer-0"), "the second description")
        merged = job.status()["round"]
        job.until(lambda: job.status()["round"] > merged + 2, "its commit")
        job.post("/stop")  # Finished weights would not give way to those of a rollback.
        job.result("second.0")
        (final / "config.json").write_text("edited")
        job.export(as_local_run=True)
        check((final / "config.json").read_text() == "second", "the first stage's file")
        check((final / "config.json.edited").read_text() == "edited" and ".edited" in job.export_log, job.export_log)
        export("--out", job.folder / "early", "--checkpoint", "early")
        export("--roll-back", "early")
        export("--out", final)
        check([(folder / "config.json").read_text() for folder in (job.folder / "early", final)] == ["first"] * 2,
              "the checkpoint has the second stage's file")
        for text, found in (("a", "a"), ("a", "mine"), ("b", "b")):  # What learners save follows the same rule.
            pretrained.save_part(Saved(text), final)
            check((final / "config.json").read_text() == found, f"saving {text}")
            (final / "config.json").write_text("mine")
        check([path.read_text() for path in sorted(final.glob("*.edited*"))] == ["edited", "mine"], "the copies")


def test_bounds_hold_and_averaged_masks_are_reported(build):
    """Outer momentum carries a parameter across its floor. Each learner prunes another weight."""
    def train(number):
        model = normalized()
        model.scale = nn.Parameter(torch.ones(4))
        model.register_buffer("mask", torch.ones(8))
        for bounds in ({"scale": (1, 0)}, {"scale": 0.5}, {"mask": (0, 1)}):
            check("bounds: " in refusal(lambda bounds=bounds: diloco.Learner(model, bounds=bounds)), f"{bounds}")
        lowest = 1.0
        with diloco.Learner(model, bounds={"scale": (0.25, None)}) as learner, torch.no_grad():
            while learner.step(tokens=1):
                lowest = min(lowest, model.scale.min().item())
                model.scale.sub_(0.05).clamp_(min=0.25)
                model.mask[:2], model.mask[2:4] = 0, torch.tensor([number, 1 - number])
                model(torch.randn(4, 8))
        return lowest

    outer = {"type": "nesterov", "learningRate": 1, "momentum": 0.9}
    with Job(build, 24, outerOptimizer=outer, quorum=2, **{**LOSSLESS, "interval": 2}) as job:
        for number in (0, 1):
            job.fork_learner(f"learner{number}", number, functools.partial(train, number))
        lowest = [job.result(f"learner{number}.0") for number in (0, 1)]
        check(min(lowest) == 0.25 and job.export()["scale"].min() == 0.25, f"{lowest}, {job.export()['scale']}")
        warnings = [line for line in job.log("learner0.0").splitlines() if "looks like a mask" in line]
        check(len(warnings) == 1 and warnings[0].startswith("mask "), f"{warnings}")


def test_rare_rows_keep_their_step(_build):
    """Among four learners, a row that occurs once moves almost four times as far, and one in every batch as usual."""
    def moved(learners):
        table, hooks = nn.Embedding.from_pretrained(torch.zeros(3, 2), freeze=False, sparse=True), adapter.Adapter()
        optimizer = torch.optim.SparseAdam(table.parameters(), lr=0.1)
        hooks.begin(family.Family(optimizer), [table.weight])
        hooks.rare_rows.learners = learners
        for step in range(1, 201):
            table(torch.tensor([0, 0, 1] if step == 200 else [0, 0])).sum().backward()
            optimizer.step()
            optimizer.zero_grad()
        hooks.close()
        return table.weight.detach()[:, 0]

    share = 1 - (1 - 1 / 200) ** rare_rows.ROUND_STEPS
    expected = moved(1) * torch.tensor([1, (1 - (1 - share) ** 4) / share, 0])
    check_close({"rows": moved(4)}, {"rows": expected}, "four learners", 1e-4)


def test_fine_tuning_resnet18(build):
    """Two learners fine-tune timm/resnet18.a1_in1k, with a frozen last stage, on noisy stripes in four directions.

    The pixels' range differs from ImageNet's, so the pretrained statistics do not fit. The rate decays before the end,
    because running statistics lag the weights."""
    x = torch.arange(32.0)
    stripes = torch.stack([(a * x[:, None] + b * x).sin() for a, b in ((1, 0), (0, 1), (.7, .7), (.7, -.7))])[:, None]

    def classify(model, count):
        labels = torch.arange(count) % 4
        return model(30 * (2 + stripes[labels] + 0.5 * torch.randn(count, 3, 32, 32))), labels

    def pretrained():
        torch.manual_seed(0)
        model = timm.create_model(RESNET, pretrained=True, num_classes=4)
        model.layer4.requires_grad_(False)
        return model

    def accuracy(state):
        model = pretrained().eval()
        model.load_state_dict(state, strict=False)
        logits, labels = classify(model, 64)
        return (logits.argmax(1) == labels).float().mean().item()

    def misfit(state):
        """The relative distance between the first layer's stored variances and those of a batch."""
        model = pretrained()
        model.load_state_dict(state, strict=False)
        variances = classify(model.conv1, 64)[0].var((0, 2, 3))
        return ((model.bn1.running_var - variances).norm() / variances.norm()).item()

    with Job(build, fragments=4) as job:
        before = job.call(lambda: accuracy({}), 600)  # This also downloads the model.
        for number in (0, 1):
            job.fork_learner(f"learner{number}", number, lambda: fit(
                pretrained(), lambda model: nn.functional.cross_entropy(*classify(model, 16)), 2e-3, decay_steps=56,
                scheduler=False))
        job.until(lambda: min(job.learner(number)["step"] for number in (0, 1)) >= 64, "64 steps each")
        check("training.stage" in job.status()["audit"]["warnings"]["stage"], "a long job is not told of its stage")
        job.post("/finish")
        for number in (0, 1):
            job.result(f"learner{number}.0")
        final = job.export(as_local_run=True)
        check_close(final, job.load("learner0.pt"), "the export", 1e-6)
        weights = {name: tensor for name, tensor in final.items() if "running" not in name}
        after, error, without = job.call(lambda: (accuracy(final), misfit(final), misfit(weights)))
        print(f"accuracy {before:.0%} before, {after:.0%} after; misfit {without:.0%} and {error:.1%}")
        check(after >= 0.9 and before <= 0.6, "the export does not classify")
        check(error < 0.1 and without > 0.9, "the exported statistics do not fit, or the pretrained ones do too")


if __name__ == "__main__":
    main([test_fragments_of_every_size_keep_all_steps, test_buffers_under_lossy_settings,
          test_frozen_weights_on_both_sides_of_the_limit, test_other_frozen_weights_are_refused,
          test_tensors_that_change_outside_the_exchange, test_a_job_that_began_without_buffers,
          test_steps_after_the_end_are_undone, test_merged_steps_add_up_below_the_precision_of_bfloat16,
          test_config_and_tokenizer_come_from_the_syncer, test_files_belong_to_the_weights_beside_them,
          test_bounds_hold_and_averaged_masks_are_reported, test_rare_rows_keep_their_step, test_fine_tuning_resnet18])
