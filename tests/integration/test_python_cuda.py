#!/usr/bin/env python3
"""The package's CUDA code on a simulated device (lib/cuda): its waits, its memory reuse, and GPU scripts."""
import functools
import inspect
import os
import pathlib
import re
import subprocess
import sys
import threading
import time
import types
from unittest import mock

from lib import cuda, step_times

cuda.preload()

from lib.ensemble import check, main, stretched
from lib.torch_jobs import Job, check_close, diloco, refusal, torch

# isort: split
import test_python_exchange as exchange_tests
from torch.distributed.fsdp import CPUOffloadPolicy, fully_shard
from torch.utils._python_dispatch import TorchDispatchMode

from diloco import _diagnostics, learner, parameters, ranks
from diloco._exchange import codec, devices, shard_exchange
from diloco._core import handover, state_files
from diloco._optim.adapter import Adapter
from diloco._optim.family import Family
from diloco._state import state_exchange
from diloco._state.optimizer_state import OptimizerState
from diloco._core.library import APPLY, MERGED, OVERLAPS, PUSH, READ_BASE, REBASE, STAGE
from diloco.shards import Box
from lib.cuda import kernels as device_kernels
from lib.cuda.kernels import DEFAULT_STREAMS, SIDE_STREAMS, held, runtime

PLACES, SIZE = ("device", "host"), 1 << 15
WAIT = re.compile(r"^( +)[\w.]+\.(wait_stream|wait_event|record_stream|synchronize|wait(?=\(ticket))\(.*$", re.M)


def in_forks(build, functions):
    """Returns the result of each function, which runs in a process of its own."""
    with Job(build) as job:
        return [job.call(function, 300) for function in functions]


# --- every wait is needed ---

class Rig:
    """Two fragments of one tensor each, whose tasks run while some streams are held back."""

    def __init__(self, streams):
        self.streams, self.faults = streams, []
        self.model = torch.nn.ParameterList([torch.zeros(SIZE, device="cuda") for _ in range(2)])
        self.gathers = torch.cuda.Stream()
        context = types.SimpleNamespace(all_gather_copy_in_stream=self.gathers, all_gather_stream=self.gathers)
        self.fsdp = mock.Mock(_get_fsdp_state=lambda: types.SimpleNamespace(_comm_ctx=context))
        self.exchange = shard_exchange.ShardExchange(parameters.exchanged(self.model), ranks.Ranks(), [self.fsdp])
        self.weights = [own.detach() for own in self.model]
        self.is_waiting = threading.Event()
        devices.time = types.SimpleNamespace(monotonic=time.monotonic, sleep=self.sleep)

    def sleep(self, seconds):
        self.is_waiting.set()
        time.sleep(seconds)

    def begin(self, kind, fragment, data, flags=0):
        task = exchange_tests.make_task([(fragment, 0, SIZE)], kind, data.view(torch.uint8), flags=flags | OVERLAPS)
        task.fragment = fragment
        self.exchange.lead(task)

    def stage(self, values, flags=0):
        updates = [torch.full((SIZE,), float(value)) for value in values]
        for fragment, update in enumerate(updates):
            self.begin(STAGE, fragment, update, flags)
        self.exchange.transfers.finish()

    def under_hold(self, work, finish=None):
        """Lets everything run that can, including the thread that calls `finish`, before the hold ends."""
        torch.cuda.synchronize()
        self.is_waiting.clear()
        with held(self.streams):
            work()
            _reusing_what_was_freed = [torch.full((SIZE,), 99.0, device="cuda") for _ in range(4)]
            runtime.fake_settle()
            thread = threading.Thread(target=finish or self.exchange.transfers.finish)
            thread.start()
            while thread.is_alive() and not self.is_waiting.is_set():
                thread.join(0.001)
        thread.join()
        torch.cuda.synchronize()

    def expect(self, what, tensors, values):
        if not all(bool((tensor.cpu() == value).all()) for tensor, value in zip(tensors, values)):
            self.faults.append(what)

    def apply(self, flags=0):
        for fragment in range(2):
            self.begin(APPLY, fragment, torch.empty(1), flags)

    def exchange_fragments(self):
        sent = [torch.empty(SIZE) for _ in range(2)]

        def send(kind, step):
            for fragment, weight in enumerate(self.weights):
                weight.add_(step)
                self.begin(kind, fragment, sent[fragment])

        self.under_hold(lambda: send(READ_BASE, 7))
        self.expect("the first state", sent, (7, 7))
        self.stage((1, 2))
        self.under_hold(self.apply)
        self.expect("an update", self.weights, (1, 2))
        self.under_hold(lambda: send(PUSH, 3))
        self.expect("a push", sent, (-3, -3))
        self.stage((10, 20), REBASE | MERGED)
        # The second pair of updates takes any host buffers that pass for free.
        self.under_hold(lambda: (self.apply(REBASE | MERGED), self.stage((30, 40), REBASE)))
        self.expect("a rebased update", self.weights, (10, 20))

    def overtake_an_update(self):
        """The next update arrives while the device may still be reading the base copy."""
        later = torch.full((SIZE,), 80.0)
        self.stage((70, 70))
        self.under_hold(lambda: (self.apply(), self.begin(STAGE, 0, later)))
        self.expect("an overtaken update", self.weights, (70, 70))

    def park_and_fetch(self):
        device, parked, fetched = self.exchange.device, [], []
        device.trim()
        self.under_hold(lambda: parked.append(device.park(torch.full((SIZE,), 6.0, device="cuda"))))
        self.under_hold(lambda: fetched.append(device.fetch(parked)()[0].clone()))
        self.expect("a parked tensor", fetched, [6])
        device.trim()
        with held(SIDE_STREAMS) as waits:
            fetched.append(device.fetch([device.parking(SIZE, SIZE)]))
            device.trim()
        self.faults += [] if waits else ["pinned memory that a copy still reads is not given back"]

    def share_a_stream(self):
        """The script computes on the stream whose cache gives the exchange its lasting memory."""
        device, kept = self.exchange.device, []

        def script(value):
            with torch.cuda.stream(device._aside):
                return torch.full((SIZE,), value, device="cuda")

        def alternate():
            script(1.0)
            kept.append(device.lasting(SIZE).fill_(2))
            device.lasting(SIZE).fill_(3)
            kept.append(script(4.0))

        self.under_hold(alternate)
        self.expect("a shared stream", kept, (2, 4))

    def all_gather(self):
        """FSDP2 reads the weights on streams of its own, which the package may not be able to find."""
        gathered = torch.empty(SIZE, device="cuda")

        def apply_and_gather():
            self.apply()
            with torch.cuda.stream(self.gathers):
                gathered.copy_(self.weights[1])

        for value in (50, 60):
            self.stage((value, value))
            self.under_hold(apply_and_gather)
            self.expect("an all-gather", [gathered], [value])
            self.fsdp._get_fsdp_state = object

    def serve_state(self):
        whole, values = Box((0,), (SIZE,)), [torch.empty(SIZE)]
        moment = types.SimpleNamespace(shape=(SIZE,), boxes={0: whole}, senders={0}, local=self.weights[0])
        serving = state_exchange.StateExchange([moment], ranks.Ranks(), devices.device_of(self.weights))
        self.under_hold(lambda: (self.weights[0].fill_(5), serving.lead(ranks.READ, [(0, 0, SIZE)], values)),
                        serving.finish)
        self.expect("optimizer state", values, [5])

    def read_losses(self):
        late, read = learner.LateLoss(), []
        self.under_hold(lambda: read.extend(late.number(torch.full((), value, device="cuda")) for value in (3.0, 2.0)))
        self.expect("a loss", [torch.tensor(read[1])], [3])

    def lead_by_one_step(self):
        with held(DEFAULT_STREAMS) as waits:
            for _ in range(2):
                self.weights[0].add_(1)
                self.exchange.device.await_steps(bool)
        self.faults += [] if waits else ["the host's lead"]


def faults(place, module=None, old="", new=""):
    """Returns what goes wrong once `old` is replaced in a module's source."""
    os.environ["DILOCO_BASE_COPY"] = place
    if module is not None:
        exec(compile(inspect.getsource(module).replace(old, new), module.__file__, "exec"), vars(module))
    found = []
    for streams in (DEFAULT_STREAMS, SIDE_STREAMS):
        rig = Rig(streams)
        for scenario in (rig.exchange_fragments, rig.overtake_an_update, rig.park_and_fetch, rig.all_gather,
                         rig.share_a_stream, rig.serve_state, rig.read_losses, rig.lead_by_one_step):
            scenario()
        found += rig.faults
    return found


def test_the_removal_of_any_wait_is_caught(build):
    package = pathlib.Path(diloco.__file__).parent
    mutants = [(devices, " and one.ticket <= done", "")]
    for path in sorted(set(package.rglob("*.py")) - set(package.glob("_selftest/*.py"))):
        module = ".".join(path.relative_to(package.parent).with_suffix("").parts)
        mutants += [(sys.modules[module], match[0], f"{match[1]}pass") for match in WAIT.finditer(path.read_text())]
    check(len(mutants) >= 10, f"{mutants}")
    for place in PLACES:
        intact, *found = in_forks(build, [functools.partial(faults, place, *mutant) for mutant in [(), *mutants]])
        check(not intact, f"with the base copy on the {place}: {intact}")
        missed = [old.strip() for (_, old, _), wrong in zip(mutants, found) if not wrong]
        check(not missed, f"with the base copy on the {place}, nothing goes wrong without {missed}")


def test_a_base_copy_on_the_host_is_pinned(build):
    def pinned_bytes(counts):
        device, sizes = devices.Cuda(torch.device("cuda", 0)), []
        allocate = device._allocate
        device._allocate = lambda size: sizes.append(size) or allocate(size)
        bases = [device.parking(count, sum(counts)).fill_(number) for number, count in enumerate(counts)]
        with held(SIDE_STREAMS) as waits:
            uploads = device.fetch([base for base in bases if len(base)])()
        check(not waits and all(size & size - 1 == 0 for size in sizes), f"staged or rounded up: {sizes}")
        check([float(one.cpu().mean()) for one in uploads] == [n for n, count in enumerate(counts) if count], "overlap")
        return sum(sizes) / (4 * sum(counts))

    ratio, intact = in_forks(build, [functools.partial(pinned_bytes, [0, *[1025] * 24]),
                                     functools.partial(faults, "host")])
    check(1 <= ratio < 1.2, f"{ratio} times the base copy is pinned")
    check(not intact, f"{intact}")


# --- no wait is too many ---

def normalized():
    torch.manual_seed(0)
    layers = [torch.nn.Linear(160, 160), torch.nn.BatchNorm1d(160), torch.nn.Linear(160, 160).bfloat16()]
    return torch.nn.Sequential(*layers).cuda()


def train_without_waits(place):
    """Trains until a joiner was served, and returns the steps in which the host has waited for their own kernels."""
    os.environ["DILOCO_BASE_COPY"], state_files.INTERVAL_MIN, state_files.TIME_SHARE = place, 0, float("inf")
    model, waited, sleep, turn = normalized(), [], time.sleep, threading.Lock()
    optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.5)
    scaler = torch.amp.GradScaler(init_scale=4.0)

    def poll(seconds):  # The training thread must not wait for the transfer thread, which waits for this step.
        with turn:  # Otherwise the deadline of one step could end the hold of the next.
            if time.monotonic() > deadline or os.path.exists("ending"):
                runtime.fake_hold(0)
        sleep(seconds)

    devices.time, deadline = types.SimpleNamespace(monotonic=time.monotonic, sleep=poll), float("inf")
    with diloco.Learner(model, optimizer=optimizer) as own:
        while not own.ended:
            is_ordinary = own.steps > 10 and own.steps % _diagnostics.LOOKS_EVERY > 0
            with turn:
                deadline = time.monotonic() + 30 * is_ordinary
            with held(DEFAULT_STREAMS) as waits:
                loss = scaler.scale(model[:2](torch.randn(4, 160, device="cuda")).square().mean())
                for tensor in model.parameters():
                    tensor.grad = torch.randn_like(tensor)
                optimizer.step()
                own.step(tokens=1, loss=loss)
            waited += [own.steps] if waits and is_ordinary and not os.path.exists("ending") else []
    return waited


def test_an_ordinary_step_waits_for_none_of_its_kernels(build):
    def joiner():
        os.environ["DILOCO_WAIT_FOR_STATE"] = "1"
        model = normalized()
        optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.5)
        with diloco.Learner(model, optimizer=optimizer, scaler=torch.amp.GradScaler()) as own:
            return own.info.recovered_from, all(state["momentum_buffer"].any() for state in optimizer.state.values())

    handover.WINDOW_BYTES = 16 << 10
    for place in PLACES:
        with Job(build, fragments=2, interval=8, compression="int4", warmup={"steps": 0}) as job:
            job.fork_learner("first", 0, functools.partial(train_without_waits, place))
            job.until(lambda: job.learner(0)["pushesMerged"] >= 6, "merged pushes")
            job.fork_learner("joiner", 1, joiner)
            check(job.result("joiner.0") == [0, True], "the joiner has no optimizer state")
            (job.folder / "ending").touch()
            position = next(job.folder.glob("state/*/learner-0.json")).read_text()
            check('"scale": 4.0' in position, position)
            job.post("/finish")
            # The joiner gets the tensors over many steps, and the loss scale in one.
            check(len(job.result("first.0")) <= 1,
                  f"base copy on the {place}: steps {job.result('first.0')} have waited")


def test_the_devices_time_counts_as_the_step(build):
    def script(job, has_loss):
        def step():
            model.weight.detach().add_(1e-3)
            own.step(tokens=1, loss=model.weight.sum() if has_loss else None)

        model = torch.nn.Linear(16, 16).cuda()
        with diloco.Learner(model) as own:
            return step_times.train(job, own, lambda: device_kernels.sleep(0.3), step)

    for setting, sync in step_times.SETTINGS.items():
        for has_loss in (True, False):
            with Job(build, learners=1, **sync) as job:
                step_times.judge(setting, *job.train(functools.partial(script, job, has_loss)), 0.3)


def test_a_captured_step_has_the_scripts_own_rate(build):
    """A joiner holds its rate at zero until it knows the schedule's position, and then ramps up."""
    def steps(is_held):
        weight, lengths = torch.nn.Parameter(torch.zeros(1, device="cuda")), []
        optimizer, hooks = torch.optim.Adam([weight], torch.tensor(1.0, device="cuda"), capturable=True), Adapter()
        hooks.begin(Family(optimizer), [weight], is_late=True)
        hooks.hold([optimizer], lambda: is_held)
        for is_captured in (False, True):
            weight.grad, before = torch.ones_like(weight), weight.item()
            with mock.patch.object(torch.cuda, "is_current_stream_capturing", return_value=is_captured):
                optimizer.step()
            lengths.append(round(before - weight.item(), 3))
        return lengths

    found = in_forks(build, [functools.partial(steps, is_held) for is_held in (True, False)])
    check(found == [[0, 1], [0.25, 1]], f"an eager and a captured step of a held and a ramped optimizer: {found}")


def test_damaged_state_is_reset_under_a_captured_graph(build):
    def reset(kind):
        model = torch.nn.Linear(4, 4).cuda()
        optimizer = kind(model.parameters(), capturable=True)
        model(torch.ones(4, device="cuda")).sum().backward()
        optimizer.step()
        captured = list(optimizer.state[model.weight].values())
        state = OptimizerState(optimizer, parameters.exchanged(model), ranks.Ranks())
        if kind is torch.optim.NAdam:  # Its state does not begin at zero.
            return refusal(lambda: state.reset(is_damaged=True))
        state.reset(is_damaged=True)
        return [
            one is now and not one.any().item() for one, now in zip(captured, optimizer.state[model.weight].values())
        ]

    kept, text = in_forks(build, [functools.partial(reset, kind) for kind in (torch.optim.AdamW, torch.optim.NAdam)])
    check(kept == [True] * 3 and "Capture the graph after" in text, f"{kept}, {text}")


def test_the_scripts_autocast_does_not_reach_the_exchange(build):
    def push(is_autocast):
        torch.manual_seed(0)
        model = torch.nn.Linear(64, 64, bias=False).cuda()
        exchange, data = shard_exchange.ShardExchange(parameters.exchanged(model), ranks.Ranks()), torch.zeros(64 * 64)
        with torch.autocast("cuda", torch.float16, enabled=is_autocast):
            for kind in (STAGE, APPLY, PUSH):
                exchange.lead(exchange_tests.make_task([(0, 0, len(data))], kind, data.view(torch.uint8),
                                                       side=128 * (kind == PUSH)))
                model.weight.detach().copy_(torch.randn(64, 64))
        return data.tolist()

    plain, inside = in_forks(build, [functools.partial(push, is_autocast) for is_autocast in (False, True)])
    check(plain == inside and any(plain), "the push depends on autocast")


class Count(TorchDispatchMode):
    kernels = 0

    def __torch_dispatch__(self, operator, _types, arguments=(), options=None):
        self.kernels += not operator.is_view
        return operator(*arguments, **(options or {}))


def test_buffers_share_their_kernels(build):
    def kernels(layers):
        model = torch.nn.Sequential(*(torch.nn.BatchNorm1d(64 << layer % 4) for layer in range(layers))).cuda()
        tensors = parameters.exchanged(model)
        runs = [(index, 0, entry.tensor.numel()) for index, entry in enumerate(tensors) if entry.is_buffer]
        exchange = shard_exchange.ShardExchange(tensors, ranks.Ranks())
        data, exchange.is_training = torch.ones(sum(-(-count // 256) * 256 for _, _, count in runs)), True
        for kinds, flags in (((STAGE, APPLY), 0), ((PUSH, STAGE, APPLY), REBASE | MERGED)):
            with Count() as count:
                for kind in kinds:
                    exchange.lead(exchange_tests.make_task(runs, kind, data.view(torch.uint8), flags=flags))
        return count.kernels

    few, many = in_forks(build, [functools.partial(kernels, layers) for layers in (4, 52)])
    check(many - few < 8 * 48, f"{few} kernels for 4 batch norms, and {many} for 52")


def test_a_two_bit_exchange_launches_few_kernels(_build):
    """A rank of eight has 42 million values of a fragment of 8 billion parameters."""
    blocks = 8 * 10**9 // 24 // 8 // codec.BLOCK
    values, data = torch.empty(blocks * 256, device="meta"), torch.empty(blocks * 68, dtype=torch.uint8, device="meta")
    with Count() as count:
        codec.encode(codec.INT2, values, data)
        for _ in range(2):
            codec.decode(codec.INT2, data, values)
    check(count.kernels < 120, f"{count.kernels} kernels")


# --- results ---

def test_the_exchange_has_the_bits_of_the_host(build):
    def compare(place, seed):
        os.environ["DILOCO_BASE_COPY"], exchange_tests.DEVICE = place, torch.device("cuda", 0)
        exchange_tests.compare_with_whole_tensors(seed)
        exchange_tests.check_orthogonalized_push(seed)

    in_forks(build, [functools.partial(compare, place, seed) for seed, place in enumerate(PLACES, 1)])


def test_the_self_test_passes_and_finds_faults(build):
    """The real command spawns its processes, and each gets the simulated kernels from a sitecustomize module."""
    rows = [(2, "", 0, "The exchange is correct on cuda"),
            (1, "orthogonal.ITERATIONS = 0", 1, "FAILED orthogonalization"),
            (1, "devices.Cuda.await_steps = lambda *_: None", 1, "FAILED warm-up")]
    with Job(build) as job:
        paths = job.folder, pathlib.Path(__file__).resolve().parent, pathlib.Path(diloco.__file__).parents[1]
        variables = {**os.environ, "DILOCO_PYTHON": sys.executable, "PYTHONPATH": ":".join(map(str, paths)),
                     "LD_PRELOAD": str(job.bin.parent / "simulated-cuda/libcuda.so.1")}
        for count, fault, status, text in rows:
            (job.folder / "sitecustomize.py").write_text(
                "import sys\nif 'resource_tracker' not in str(sys.orig_argv):\n    import lib.cuda.kernels\n"
                f"    from diloco._exchange import devices, orthogonal\n    {fault}\n")
            done = subprocess.run([job.bin / "diloco", "selftest", "--nproc", str(count), "--parameters", "0.1"],
                                  env=variables, capture_output=True, text=True, timeout=stretched(600), check=False)
            print(done.stdout)
            check(done.returncode == status and text in done.stdout, done.stdout + done.stderr)


# --- scripts ---

def train(model, optimizer, own):
    while not own.ended:
        inputs = torch.randn(4, 16, device="cuda")
        (model(inputs) - inputs).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        own.step(tokens=1)


def test_ranks_keep_their_seeds_and_may_offload_frozen_weights(build):
    def script():
        rank = int(os.environ["RANK"])
        torch.cuda.set_device(rank)
        torch.distributed.init_process_group("nccl")
        torch.manual_seed(0)
        torch.cuda.manual_seed(100 + rank)
        model = torch.nn.Sequential(torch.nn.Linear(16, 16).requires_grad_(False), torch.nn.Linear(16, 16))
        frozen = model[0].weight.tolist()
        for module in (*model, model):
            fully_shard(module, offload_policy=CPUOffloadPolicy())
        optimizer = torch.optim.AdamW(model[1].parameters())
        with diloco.Learner(model, optimizer=optimizer) as own:
            seed = torch.cuda.initial_seed()
            train(model, optimizer, own)
        return seed, frozen

    with Job(build, 10) as job:
        job.fork_learner("pair", 1, script, ranks=2)
        (first, frozen), (second, _) = job.result("pair.0"), job.result("pair.1")
        check(len({first, second, 100, 101}) == 4, f"the seeds are {first} and {second}")
        check(job.export()["0.weight"].tolist() == frozen, "the frozen weights")


def test_a_model_may_move_or_be_graphed_after_the_learner_is_created(build):
    def script():
        model = torch.nn.Linear(16, 16)
        optimizer = torch.optim.AdamW(model.parameters())
        with diloco.Learner(model, optimizer=optimizer) as own:
            check(not model._forward_pre_hooks, "make_graphed_callables refuses a module with hooks")
            train(model.cuda(), optimizer, own)
        torch.save(model.cpu().state_dict(), "own.pt")

    with Job(build, 10, learners=1) as job:
        job.train(script)
        check_close(job.export(), job.load("own.pt"), "the export and the learner", 1e-6)
        check("has moved to cuda:0" in job.log("learner.0"), job.log("learner.0"))


if __name__ == "__main__":
    main([test_a_base_copy_on_the_host_is_pinned,
          test_the_removal_of_any_wait_is_caught, test_an_ordinary_step_waits_for_none_of_its_kernels,
          test_the_exchange_has_the_bits_of_the_host, test_the_self_test_passes_and_finds_faults,
          test_ranks_keep_their_seeds_and_may_offload_frozen_weights,
          test_a_model_may_move_or_be_graphed_after_the_learner_is_created,
          test_the_devices_time_counts_as_the_step, test_a_two_bit_exchange_launches_few_kernels,
          test_a_captured_step_has_the_scripts_own_rate, test_damaged_state_is_reset_under_a_captured_graph,
          test_the_scripts_autocast_does_not_reach_the_exchange, test_buffers_share_their_kernels])
