"""The benchmark's training script. It runs alone, in a job or under torchft, and writes its figures to figures.json.

A GPU's clock drifts by more than what is measured here. So near the end of the run, each window of steps with the
exchange is followed by steps without it, in the same process, and the figure is their ratio."""
import argparse
import collections
import contextlib
import datetime
import itertools
import json
import os
import pathlib
import time

import torch
from safetensors.torch import load_file
from workloads import IS_CUDA, Images, Text

import diloco

WINDOW, PLAIN_STEPS = 24, 8  # A window is the default interval, in which every fragment is exchanged once.
LAST_STEPS, PROFILED_STEPS = 16, 12  # The windows end before the job's last steps, of which some can be profiled.
HEADROOM = 1.5  # With --tight, the bytes per parameter that the script leaves free.


class Torchft:
    """torchft's Streaming DiLoCo with one replica group, so its all-reduce moves nothing. It hooks the optimizer."""

    def __init__(self, work, backup):
        import torchft
        from torchft._torchft import LighthouseServer
        from torchft.local_sgd import DiLoCo
        self._lighthouse = LighthouseServer(bind="127.0.0.1:0", min_replicas=1)
        self._store = torch.distributed.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
        kind = torchft.ProcessGroupNCCL if IS_CUDA else torchft.ProcessGroupGloo
        self.manager = torchft.Manager(
            pg=kind(timeout=datetime.timedelta(seconds=60)), min_replica_size=1, load_state_dict=lambda _: None,
            state_dict=dict, replica_id="one", use_async_quorum=False, store_addr="127.0.0.1",
            store_port=self._store.port, rank=0, world_size=1, hostname="127.0.0.1",
            lighthouse_addr="http://127.0.0.1:" + self._lighthouse.address().rpartition(":")[2])
        model = work.model
        count = min(len(model.blocks), 8)
        parts = [torch.nn.ModuleList(model.blocks[first::count]) for first in range(count)]
        parts[-1].extend([model.embedding, model.norm])
        outer = [torch.optim.SGD(part.parameters(), lr=0.7, momentum=0.9, nesterov=True) for part in parts]
        self._diloco = DiLoCo(self.manager, parts, work.optimizer, outer, sync_every=WINDOW, fragment_sync_delay=2,
                              backup_device=torch.device(backup))
        self._diloco.__enter__()

    @contextlib.contextmanager
    def unhooked(self):
        self._diloco.__exit__(None, None, None)
        yield
        self._diloco.__enter__()


def mark():
    """Return a point in time on the training stream, without waiting for the device."""
    if not IS_CUDA:
        return time.monotonic()
    event = torch.cuda.Event(enable_timing=True)
    event.record()
    return event


def seconds(first, last):
    return first.elapsed_time(last) / 1e3 if IS_CUDA else last - first


def now():
    if IS_CUDA:
        torch.cuda.synchronize()
    return time.time()


def kernels_of(profiler):
    """Return the launches and milliseconds per step of the operators within learner.step, slowest first."""
    found, events = (
        collections.defaultdict(lambda: [0, 0]),
        [one for one in profiler.events() if one.name == "exchange"],
    )
    while events:
        event = events.pop()
        events += event.cpu_children
        for kernel in (one for one in event.kernels if one.name != "exchange"):
            total = found[kernel.name if kernel.name.startswith("Memcpy") else event.name]
            total[:] = total[0] + 1 / PROFILED_STEPS, total[1] + kernel.duration / 1e3 / PROFILED_STEPS
    return dict(sorted(found.items(), key=lambda item: -item[1][1]))


def prepare(work, options):
    """Compile the step, and return its peak of GPU memory. With --tight, take the memory that it leaves."""
    batch = next(iter(work.loader))
    for number in range(3):
        if IS_CUDA and number == 1:
            torch.cuda.empty_cache()
            torch.cuda.reset_peak_memory_stats()
        work.step(batch, 0)
    if IS_CUDA and options.tight:
        free = torch.cuda.mem_get_info()[0] - int(HEADROOM * sum(one.numel() for one in work.model.parameters()))
        work.ballast = torch.empty(free, dtype=torch.uint8, device="cuda")
        work.step(batch, 0)
    return torch.cuda.max_memory_allocated() if IS_CUDA else 0


def train(work, options, figures):
    peer = Torchft(work, options.torchft) if options.torchft else None
    learner = diloco.Learner(work.model, data=work.loader, optimizer=work.optimizer)
    figures["joined"], windows, inside, profiler = now(), [], [], None
    last = options.steps - LAST_STEPS * learner.in_job
    first = last - options.windows * WINDOW
    for batch in itertools.chain.from_iterable(itertools.repeat(work.loader)):
        number, progress = learner.steps, learner.progress if learner.in_job else learner.steps / options.steps
        if first <= number < last and (number - first) % WINDOW == 0:
            began, pushes = mark(), learner.info.pushes_total
        if options.profile and number == last:
            profiler = torch.profiler.profile()
            profiler.start()
        loss, before = work.step(batch, progress), mark()
        with torch.profiler.record_function("exchange"):
            goes_on = learner.step(tokens=work.tokens, loss=loss)
        inside.append((before, mark()))
        if first <= number < last and (number - first) % WINDOW == WINDOW - 1:
            with peer.unhooked() if peer else contextlib.nullcontext():
                for _ in range(PLAIN_STEPS):
                    work.step(batch, progress)
            windows.append((began, inside[-1][1], mark(), learner.info.pushes_total - pushes))
        if profiler is not None and number == last + PROFILED_STEPS - 1:
            profiler.stop()
            figures["kernels"] = kernels_of(profiler)
        if not goes_on or (not learner.in_job and learner.steps >= options.steps):
            break
    figures.update(ended=now(), loss=loss.item(), steps=learner.steps + len(windows) * PLAIN_STEPS)
    figures.update(windows=[{"step": seconds(began, middle) / WINDOW, "plain": seconds(middle, end) / PLAIN_STEPS,
                             "pushes": pushes} for began, middle, end, pushes in windows],
                   inside=[seconds(*pair) for pair in inside], measured=[first, last])
    if learner.in_job:
        figures["copies_on_gpu"] = learner._exchange.placement.on_device
    if peer:
        figures["commits"] = peer.manager.current_step()
    return peer


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name, kind in (("model", str), ("corpus", pathlib.Path), ("batch", int), ("length", int), ("rate", float),
                       ("steps", int), ("windows", int), ("lora", int), ("torchft", str), ("evaluate", str)):
        parser.add_argument(f"--{name}", type=kind, default=0 if kind is int else None)
    for name in ("bfloat16", "tight", "profile"):
        parser.add_argument(f"--{name}", action="store_true")
    options, peer = parser.parse_args(), None
    torch.manual_seed(0)
    work = (Images if options.model == "resnet50" else Text)(options)
    figures = {"parameters": sum(one.numel() for one in work.model.parameters() if one.requires_grad),
               "device": torch.cuda.get_device_name() if IS_CUDA else "CPU", "torch": torch.__version__}
    if options.evaluate:
        work.model.load_state_dict(load_file(options.evaluate))
    else:
        figures["memory_alone"] = prepare(work, options) if options.windows else 0
        figures["prepared"] = now()
        peer = train(work, options, figures)
        figures["memory"] = torch.cuda.max_memory_allocated() if IS_CUDA else 0
    if not options.windows and "DILOCO_JOB" not in os.environ:
        figures["held_out"] = work.held_out_loss()
    if os.environ.get("DILOCO_LEARNER", "0") == "0":
        pathlib.Path("figures.json").write_text(json.dumps(figures))
    if peer:
        os._exit(0)  # Its servers would keep the process alive.


if __name__ == "__main__":
    main()
