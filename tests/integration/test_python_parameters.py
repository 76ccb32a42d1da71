#!/usr/bin/env python3
"""Which tensors the Python package exchanges of a model, under which names, and what it refuses before training."""
import copy
import os
import pathlib
import random
import signal
import sys
import time

import numpy
import torch

sys.path.insert(0, str(pathlib.Path(__file__).parent))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "worker" / "python"))
from lib.ensemble import check, main  # noqa: E402
from lib.torch_learner import Model  # noqa: E402

import diloco  # noqa: E402
from diloco import chance, optimizer, parameters, ranks  # noqa: E402
from diloco._core import library  # noqa: E402
from diloco._model import mirrors  # noqa: E402
from diloco._state.optimizer_state import OptimizerState  # noqa: E402
from diloco.learner import Notice  # noqa: E402


def names(model, **which):
    return [entry.name for entry in parameters.exchanged(model, **which)]


def refusal(function, *arguments, **named):
    """What a call is refused with."""
    try:
        function(*arguments, **named)
    except diloco.Error as error:
        return str(error)
    raise AssertionError("nothing was refused")


def test_wrappers_leave_no_trace_in_names(_build):
    """torch.compile around the model, around parts of it, and both. A part that is called `module` keeps its name."""
    plain = names(Model())
    check(plain[0] == "scale" and len(plain) == 15, f"{plain}")
    check(names(torch.compile(Model())) == plain, "compiled as a whole")
    model = Model()
    for i, block in enumerate(model.blocks):
        model.blocks[i] = torch.compile(block)
    check(names(torch.compile(model)) == plain, "compiled in parts")
    check(names(torch.nn.ModuleDict({"module": torch.nn.Linear(2, 2)})) == ["module.weight", "module.bias"], "a part called module")
    check(names(torch.nn.DataParallel(torch.nn.ModuleDict({"module": torch.nn.Linear(2, 2)}))) == ["module.weight", "module.bias"],
          "and wrapped")


def test_tied_and_frozen_weights(_build):
    """What is tied is exchanged once, and what is frozen not at all; persistent and chosen buffers are."""
    model = Model()
    model.head.weight = model.embed.weight
    check(names(model) == names(Model())[:-1], f"{names(model)}")
    check(parameters.exchanged(model)[1].is_embedding, "the tied weight is an embedding")
    for parameter in (model.scale, *model.blocks.parameters()):
        parameter.requires_grad_(False)
    check(names(model) == ["embed.weight"], f"{names(model)}")
    model.register_buffer("balance", torch.zeros(4), persistent=False)
    model.register_buffer("other", torch.zeros(4))
    check(names(model) == ["embed.weight", "other"], "persistent buffers")
    check(names(model, buffers=["balance", "scale"]) == ["embed.weight", "balance", "other", "scale"], "named ones too")
    check(names(model, buffers=["balance"], all_buffers=False) == ["embed.weight", "balance"], "a buffer")


def test_moments_that_no_gradients_made(_build):
    """What AdamW can have computed is kept. What it cannot, and another learner hands over all the same, is not."""
    model = Model()
    adamw = torch.optim.AdamW(model.parameters(), lr=0.01)
    for size in (1, 1e4, 0, 0, 1e-9, 1):
        for parameter in model.parameters():
            parameter.grad = size * torch.randn_like(parameter)
        adamw.step()
        before = [adamw.state[parameter]["exp_avg"].clone() for parameter in model.parameters()]
        optimizer.examine(adamw, ranks.Ranks(), 7)
        check(all(adamw.state[parameter]["exp_avg"].equal(was) for parameter, was in zip(model.parameters(), before)), "kept")
    state = adamw.state[model.embed.weight]
    for name, value in (("exp_avg", 1e6), ("exp_avg_sq", 0), ("exp_avg", torch.nan), ("exp_avg_sq", torch.inf)):
        with torch.no_grad():
            for parameter in model.parameters():
                adamw.state[parameter]["exp_avg"].fill_(1)
                adamw.state[parameter]["exp_avg_sq"].fill_(1)
            state[name][0, 0] = value
        optimizer.examine(adamw, ranks.Ranks(), 7)
        check(all(not value.any() for entry in adamw.state.values() for value in entry.values()), f"{name} {value}: begun anew")


def test_an_optimiser_whose_state_is_shared_trains_as_ever(_build):
    """Whatever its new state is. One that needs a closure is not handed over."""
    kinds = {"AdamW": True, "RMSprop": True, "SGD": True, "NAdam": True, "Rprop": True, "ASGD": True, "LBFGS": False}
    for kind, is_shared in kinds.items():
        torch.manual_seed(1)
        model = torch.nn.Linear(5, 3)
        known = {"lr": 0.01, **({} if kind in ("Rprop", "LBFGS") else {"weight_decay": 0.1}), **({"momentum": 0.9} if kind == "SGD" else {})}
        inputs, ends = torch.randn(8, 5), []
        for wants_state in (False, True):
            mine = copy.deepcopy(model)
            own = getattr(torch.optim, kind)(mine.parameters(), **known)
            if wants_state:
                found = OptimizerState(own, parameters.exchanged(mine), ranks.Ranks())
                check(found.is_shared == bool(found.tensors) == is_shared, f"{kind}: {[entry.name for entry in found.tensors]}")
                found.reset()

            def loss(mine=mine, own=own):
                own.zero_grad()
                value = (mine(inputs) - 1).square().mean()
                value.backward()
                return value

            for _ in range(4):
                own.step(loss)
            ends.append(mine.weight.detach())
        check(torch.equal(*ends) and not torch.equal(ends[0], model.weight), f"{kind}: {ends}")


def test_parameters_that_are_trained_only_later(_build):
    """Unfrozen ones, and those of a part that was put in, are found by name; what is frozen again is no trouble."""
    model = Model()
    known = parameters.exchanged(model)
    model.blocks[0].requires_grad_(False)
    check(parameters.appeared(torch.compile(model), known) is None, "nothing is new")
    model.frozen.requires_grad_(True)
    check(parameters.appeared(torch.compile(model), known) == "frozen.weight", "unfrozen")
    model.frozen.requires_grad_(False)
    model.head = torch.nn.Linear(30, 70)
    check(parameters.appeared(model, known) == "head.weight", "another head")


def test_running_averages(_build):
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2))
    roles = {entry.name: entry.role for entry in parameters.exchanged(model) if entry.is_buffer}
    check(roles == {"1.running_mean": library.BUFFER, "1.running_var": library.BUFFER, "1.num_batches_tracked": library.DISCRETE},
          f"{roles}")
    model[1].running_var.fill_(3)
    mirror = mirrors.BufferMirror(model[1], "running_var")
    model[1].running_var[0] = 2  # In float32, it is not the square of its root.
    mirrors.refresh([(mirror, lambda whole: whole)])
    for is_training, trained in ((True, 2), (False, mirror.values[0].square().item())):
        mirrors.apply([(mirror, lambda whole: whole)], is_training)
        check(model[1].running_var.tolist() == [trained, 3], f"{is_training}: {model[1].running_var.tolist()}")


def test_learners_draw_other_numbers_from_the_same_seed(_build):
    """Also one that comes back later. The processes of one learner draw the same."""
    def drawn(*who):
        torch.manual_seed(5), random.seed(5), numpy.random.seed(5)
        chance.diverge(*who)
        return torch.randint(1 << 30, ()).item(), random.random(), numpy.random.rand()

    check(drawn(0, 0) == drawn(0, 0), "the same learner")
    for one, other in zip(zip(drawn(0, 0), drawn(1, 0)), zip(drawn(0, 0), drawn(0, 9000))):
        check(one[0] != one[1] and other[0] != other[1], f"{one} {other}")


def test_a_worker_ends_by_the_signal_that_its_learner_notes(_build):
    """multiprocessing.Pool ends its workers by SIGTERM, and waits for them."""
    notice = Notice()
    try:
        worker = os.fork()
        if worker == 0:
            time.sleep(60)
            os._exit(0)
        os.kill(worker, signal.SIGTERM)
        check(os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]) == -signal.SIGTERM, "the worker lives on")
        os.kill(os.getpid(), signal.SIGTERM)
        check(notice.came, "the learner has noted its own")
    finally:
        notice.end()


def test_roles_and_layers(_build):
    """Embedding and head are found by their modules, or named; blocks are numbered."""
    model = Model()
    found = parameters.exchanged(model)
    check([entry.name for entry in found if entry.is_embedding] == ["embed.weight", "head.weight"], "found")
    check({entry.name.split(".")[0]: entry.layer for entry in found} == {"scale": 0, "embed": 0, "blocks": 2, "head": 3}, "layers")
    named = [entry.name for entry in parameters.exchanged(model, embeddings=["head.weight"]) if entry.is_embedding]
    check(named == ["head.weight"], f"{named}")
    for name in ("head.weight", "0.head.weight"):
        found = parameters.exchanged(parameters.stages.as_module([model]), embeddings=[name])
        check([entry.name for entry in found if entry.is_embedding] == named, f"{name} in a list of stages")


def test_a_llama_is_ordered_as_in_the_built_in_trainer(_build):
    """transformers makes the norms of a block last; other models keep their order."""
    parts = ("self_attn", "mlp", "input_layernorm", "post_attention_layernorm")
    blocks = [torch.nn.ModuleDict({part: torch.nn.Linear(2, 2, bias=False) for part in parts}) for _ in range(2)]
    model = torch.nn.ModuleDict({"embed": torch.nn.Embedding(4, 2), "layers": torch.nn.ModuleList(blocks), "norm": torch.nn.LayerNorm(2)})
    wanted = [f"layers.{i}.{part}.weight" for i in range(2)
              for part in ("input_layernorm", "self_attn", "post_attention_layernorm", "mlp")]
    check(names(model) == ["embed.weight", *wanted, "norm.weight", "norm.bias"], f"{names(model)}")


def test_float32_copies_stand_for_parameters(_build):
    """bfloat16 is refused by name, unless the optimiser's float32 copies are given."""
    model = Model()
    model.blocks[0].up.to(torch.bfloat16)
    text = refusal(parameters.exchanged, model)
    check("blocks.0.up.weight is bfloat16" in text and "masters" in text, text)
    masters = {name: tensor.detach().float() for name, tensor in model.named_parameters() if tensor.dtype == torch.bfloat16}
    entry = parameters.exchanged(model, masters=masters)[4]
    check(entry.tensor is masters["blocks.0.up.weight"] and entry.follower is model.blocks[0].up.weight, f"{entry.name}")
    masters["blocks.0.up.weight"] = torch.zeros(3)
    check("its master has the shape (3,)" in refusal(parameters.exchanged, model, masters=masters), "another shape")


def test_what_is_refused_before_training(_build):
    """Each with the tensor's name, or with what to do."""
    check("the model has no nothing" in refusal(parameters.exchanged, Model(), buffers=["nothing"]), "an unknown buffer")
    with torch.device("meta"):
        check("scale has no values yet" in refusal(parameters.exchanged, Model()), "a model without values")
    check("no parameter" in refusal(parameters.exchanged, Model().requires_grad_(False)), "a frozen model")
    check("weight has no elements here" in refusal(parameters.exchanged, torch.nn.Linear(0, 2)), "an emptied parameter")
    check("weight is float64, and only float32" in refusal(parameters.exchanged, torch.nn.Linear(2, 2).double()), "twice as precise")
    odd = torch.nn.ModuleDict({"user:buys:item": torch.nn.Linear(2, 2)})
    check("user:buys:item.weight: names" in refusal(parameters.exchanged, odd), "a name with colons")
    os.environ["WORLD_SIZE"] = "2"
    try:
        check("init_process_group" in refusal(ranks.Ranks), "no process group")
    finally:
        del os.environ["WORLD_SIZE"]


def test_without_a_job_nothing_happens(_build):
    """The same program alone: steps go on, schedules and loggers have something to read, an evaluator looks once."""
    model = Model().to(torch.bfloat16)  # What a job would refuse.
    with diloco.Learner(model) as learner:
        check(learner.step(tokens=5, loss=None) and learner.step(tokens=5) and learner.ended is None, "it goes on")
        check(learner.progress == 0 and learner.metrics() == {}, "nothing to tell")
    evaluator = diloco.Evaluator(model)
    check([evaluator.wait(), evaluator.wait()] == [True, False], "one look")
    evaluator.report(1.0)
    evaluator.close()


if __name__ == "__main__":
    main([test_wrappers_leave_no_trace_in_names, test_tied_and_frozen_weights, test_moments_that_no_gradients_made,
          test_an_optimiser_whose_state_is_shared_trains_as_ever, test_parameters_that_are_trained_only_later,
          test_running_averages, test_learners_draw_other_numbers_from_the_same_seed,
          test_a_worker_ends_by_the_signal_that_its_learner_notes,
          test_roles_and_layers, test_a_llama_is_ordered_as_in_the_built_in_trainer,
          test_float32_copies_stand_for_parameters, test_what_is_refused_before_training, test_without_a_job_nothing_happens])
