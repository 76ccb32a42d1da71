"""Replaces PyTorch's CUDA kernels by CPU kernels that run later, on the streams of runtime.c.

Everything above the kernels is PyTorch's own: both caching allocators, streams, events, copies, autograd's device
threads, autocast and FSDP. A queued kernel holds addresses and no tensors, so memory that is reused too early
gets wrong values."""
import collections
import contextlib
import ctypes
import functools
import itertools
import os
import time
import traceback
import warnings

import torch
import torch.distributed as dist

SHADOW = 1 << 40
DEFAULT_STREAMS, SIDE_STREAMS = 1, 2
NATIVE = {"empty", "empty_strided", "view", "as_strided", "_reshape_alias", "unfold", "resize_", "set_", "is_set_to",
          "view_as_real", "view_as_complex", "record_stream", "_local_scalar_dense", "is_pinned", "_pin_memory"}
MIXES_DEVICES = {"index", "_index_put_impl_"}
HOST = torch._C.DispatchKeySet(torch._C.DispatchKey.CPU)

runtime = ctypes.CDLL("libcuda.so.1")
runtime.fake_launch.argtypes = [ctypes.c_void_p, ctypes.c_uint64]
_queued, _numbers, _shapes = {}, itertools.count(1), {}
Place = collections.namedtuple("Place", "address bytes dtype offset shape stride")


@contextlib.contextmanager
def held(streams):
    """Keep these streams from running what the block adds to them, as a busy GPU would.

    Yields a list that is not empty afterwards if the host has waited for any of it, which ends the hold."""
    waits = []
    runtime.fake_hold(streams)
    try:
        yield waits
    finally:
        runtime.fake_settle()
        waits += [True] * (runtime.fake_hold(0) != streams)


def sleep(seconds):
    """Enqueue a kernel that takes so long. Returns a function that tells whether it is done."""
    done = []
    _queued[number := next(_numbers)] = lambda: done.append(time.sleep(seconds)), (), (), ()
    runtime.fake_launch(torch._C._cuda_getCurrentRawStream(0), number)
    return lambda: bool(done)


def _map(function, value):
    if type(value) in (list, tuple):
        return tuple(_map(function, part) for part in value)
    return function(value)


def _tensors(value):
    if isinstance(value, (list, tuple)):
        return [tensor for part in value for tensor in _tensors(part)]
    return [value] if isinstance(value, torch.Tensor) else []


def _place(value):
    if isinstance(value, torch.device):
        return torch.device("cpu")
    if not isinstance(value, torch.Tensor):
        return value
    if not value.is_cuda:
        return value.clone()
    storage = value.untyped_storage()
    return Place(storage.data_ptr(), storage.nbytes(), value.dtype, value.storage_offset(), value.shape, value.stride())


def _alias(place):
    if not isinstance(place, Place):
        return place
    storage = torch._C._construct_storage_from_data_pointer(place.address + SHADOW, torch.device("cpu"), place.bytes)
    return torch.empty(0, dtype=place.dtype, device="cpu").set_(storage, place.offset, place.shape, place.stride)


def _call(op, values, names):
    first = len(values) - len(names)
    arguments, options = values[:first], dict(zip(names, values[first:]))
    try:
        return op(*arguments, **options)
    except RuntimeError as error:  # A number that stood for a tensor needs another overload.
        if "Expected a value of type" not in str(error):
            raise
        return op.overloadpacket(*arguments, **options)


@ctypes.CFUNCTYPE(None, ctypes.c_uint64)
def _run(number):
    op, places, names, outputs = _queued.pop(number)
    try:
        results = _tensors(_call(op, _map(_alias, places), names))
        for output, result in zip(outputs, results):
            if output.shape == result.shape:
                _alias(output).copy_(result)
    except BaseException:
        traceback.print_exc()
        print(f"simulated CUDA: the CPU kernel of {op} has failed", flush=True)
        os._exit(70)


def _describe(value):
    if isinstance(value, torch.Tensor):
        return Place(0, 0, value.dtype, 0, value.shape, value.stride())
    return type(value) if isinstance(value, (float, torch.Generator)) else (type(value), value)


def _meta(value):
    if isinstance(value, torch.Tensor):
        return torch.empty_strided(value.shape, value.stride(), dtype=value.dtype, device="meta")
    return torch.device("meta") if isinstance(value, torch.device) else value


def _launch(op, is_in_place, draws, *arguments, **options):
    inputs = _tensors([*arguments, *options.values()])
    device = next((tensor.device for tensor in inputs if tensor.is_cuda), None) or options["device"]
    if op.overloadpacket.__name__ not in MIXES_DEVICES:
        for tensor in inputs:
            if tensor.device != device and (tensor.is_cuda or tensor.dim() > 0):
                raise RuntimeError(f"Expected all tensors on one device, but {op} got {device} and {tensor.device}")
    index = torch.cuda.current_device() if device.index is None else device.index
    if draws:
        source = options.get("generator") or torch.cuda.default_generators[index]
        seed = hash((source.initial_seed(), source.get_offset())) % 2**32
        options["generator"] = torch.Generator().manual_seed(seed)
        source.set_offset(source.get_offset() + 4)
    values, names, new = (*arguments, *options.values()), tuple(options), []
    if is_in_place:
        result = arguments[0] if op._schema.returns else None
    else:
        key = op, names, _map(_describe, values)
        try:
            if key not in _shapes:
                _shapes[key] = _call(op, _map(_meta, values), names)
        except (NotImplementedError, RuntimeError):  # The result's shape depends on values, so the host waits.
            torch.cuda.current_stream(device).synchronize()
            return _map(lambda one: one.to(device) if isinstance(one, torch.Tensor) else one,
                        _call(op, _map(_alias, _map(_place, values)), names))
        if outs := [options[one.name] for one in op._schema.arguments if one.is_out]:
            for out, like in zip(_tensors(outs), _tensors(_shapes[key])):
                out.resize_(like.shape) if out.shape != like.shape else None
            result = None if not op._schema.returns else outs[0] if len(outs) == 1 else tuple(outs)
        else:
            result = _map(lambda like: None if like is None else torch.empty_strided(
                like.shape, like.stride(), dtype=like.dtype, device=device), _shapes[key])
            new = _tensors(result)
    _queued[number := next(_numbers)] = op, _map(_place, values), names, _map(_place, new)
    runtime.fake_launch(torch._C._cuda_getCurrentRawStream(index), number)
    return result


def _copy(target, source, non_blocking=False):
    if not isinstance(source, torch.Tensor):
        return target.fill_(source)
    if target.device == source.device:
        return _launch(torch.ops.aten.copy_.default, True, False, target, source)
    return torch.ops.aten.copy_.default.redispatch(HOST, target, source, non_blocking)  # PyTorch's own transfer.


def _dropout(values, p, train):
    mask = torch.empty_like(values).bernoulli_(1 - p)
    return values * mask / (1 - p), mask != 0


def _install():
    library, special = torch.library.Library("aten", "IMPL"), {"copy_": _copy, "native_dropout": _dropout}
    registered = torch._C._dispatch_get_registrations_for_dispatch_key("CUDA")
    names = {name.removeprefix("aten::") for name in registered if name.startswith("aten::")}
    for name in names | set(special):
        base, _, overload = name.partition(".")
        if base not in NATIVE:
            op = getattr(getattr(torch.ops.aten, base), overload or "default")
            is_in_place = (base.endswith("_") and not base.endswith("__")) or base in ("__ilshift__", "__irshift__")
            draws = any(one.name == "generator" and one.kwarg_only for one in op._schema.arguments)
            library.impl(name, special.get(name) or functools.partial(_launch, op, is_in_place, draws), "CUDA")
    return library


with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    _library = _install()
ctypes.c_void_p.in_dll(runtime, "fake_run_kernel").value = ctypes.cast(_run, ctypes.c_void_p).value
torch.backends.cudnn.enabled = False
for _kind in ("flash", "mem_efficient", "cudnn"):
    getattr(torch.backends.cuda, f"enable_{_kind}_sdp")(False)

# "nccl" is Gloo for CUDA tensors only, so a collective on host tensors fails as it does with NCCL.
dist.Backend._ensure_backend_registered("nccl")
dist.Backend._plugins["NCCL"] = dist.Backend._BackendPlugin(
    lambda options, _: dist.distributed_c10d._create_gloo_process_group(options, None), True)


def _all_gather(part, size, group):
    """Gloo's coalesced all-gather, which DTensor uses, takes host tensors only."""
    whole = part.new_empty(size * len(part), *part.shape[1:])
    group = dist.distributed_c10d._resolve_process_group(group) if isinstance(group, str) else group
    dist.all_gather_into_tensor(whole.view(-1), part.contiguous().view(-1), group=group)
    return whole


_functional = torch.library.Library("_c10d_functional", "IMPL")
_functional.impl("all_gather_into_tensor", _all_gather, "CUDA")
