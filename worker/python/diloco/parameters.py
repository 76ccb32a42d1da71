"""Which tensors of a model its learners exchange, under which names.

Learners of one job may wrap the same model differently (torch.compile, DDP, FSDP2, or not at all). So tensors have the
names of the bare model, and tied ones appear once. Frozen parameters are left out: they are the same everywhere."""
from __future__ import annotations

import contextlib
import dataclasses

import torch

from ._core import library
from ._core.library import Error
from ._core.tensors import NAME, checked_bounds, in_order_of_use, is_matrix, set_layers
from ._libraries import pytorch
from ._model import fsdp1, stages
from ._model.mirrors import BufferMirror
from ._optim.masters import Master, parts_of
from .shards import Box, Held, local

WINDOW_MAX, PATCH_MAX = 16, 32
HALF_TYPES = (torch.bfloat16, torch.float16)
BUFFER_TYPES = (*HALF_TYPES, torch.float32, torch.float64, torch.bool, torch.uint8, torch.int8, torch.int16, torch.int32,
                torch.int64)


@dataclasses.dataclass
class Exchanged:
    """One tensor that the ensemble exchanges."""
    name: str
    tensor: torch.Tensor  # Read and written, perhaps this process's part of it. Float32 unless `is_rounded`.
    follower: torch.Tensor | None = None  # A parameter of lower precision, of which `tensor` is the float32 copy.
    is_embedding: bool = False  # Input embedding or output head.
    layer: int = 0  # 0 before the first block, 1.. for blocks, one more after them.
    mirror: BufferMirror | None = None  # Keeps `tensor` in step with the model's own.
    is_buffer: bool = False  # Merged as a statistic, not as a weight.
    is_discrete: bool = False  # A buffer of integers or flags.
    is_absent: bool = False  # Only other processes of the learner hold it.
    is_rounded: bool = False  # A 16-bit parameter without master weights, whose low bits the exchange keeps.
    experts: int = 0  # It is a stack of so many experts' matrices, along its first dimension.
    bounds: tuple[float, float] | None = None  # Every update and the export are clamped to these.

    @property
    def is_matrix(self) -> bool:
        return is_matrix(self.role, self.shape)

    @property
    def shape(self):
        return tuple(self.tensor.shape)

    @property
    def in_model(self):
        """The parameter or buffer that the model computes with; under FSDP1 perhaps the flat one that contains it.
        If the optimizer owns master weights, it is their flat shard."""
        return self.live.parameter if isinstance(self.live, Held) else self.live

    @property
    def in_module(self):
        """Like `in_model`, but never an optimizer's shard."""
        return self.tensor.original if isinstance(self.tensor, Master) else self.in_model

    @property
    def live(self):
        """The model's values, in the shape of `tensor`."""
        if self.mirror is not None:
            return self.mirror.live
        return self.tensor if self.follower is None else self.follower

    @property
    def role(self):
        if self.is_buffer:
            return library.DISCRETE if self.is_discrete else library.BUFFER
        return library.EMBEDDING if self.is_embedding else library.WEIGHT

    def clamp(self) -> None:
        """Bring this rank's values within `bounds`, which the outer step may have crossed. Needs torch.no_grad."""
        if self.bounds is not None and not self.is_absent:
            for tensor in (self.tensor,) if self.live is self.tensor else (self.tensor, self.live):
                local(tensor).clamp_(*self.bounds)


def bare_names(model):
    """A function that takes wrappers' prefixes out of a parameter's name. DDP's "module." is found by the wrapper's
    type, since a model may have a part of that name."""
    parallel = (torch.nn.parallel.DistributedDataParallel, torch.nn.DataParallel)
    wrappers = [prefix + "." if prefix else ""
                for prefix, module in model.named_modules() if isinstance(module, parallel)]

    def bare(name):
        for prefix in sorted(wrappers, key=len, reverse=True):  # Inner ones first: outer prefixes stay valid.
            if name.startswith(prefix + "module."):
                name = prefix + name[len(prefix) + len("module."):]
        stage, _, rest = name.partition(".")  # The names that a script passes have no number of a stage.
        return pytorch.WRAPPED.sub("", rest if isinstance(model, stages.Stages) and stage.isdecimal() else name)

    return bare


def named_parameters(model):
    """{bare name: parameter}, with tied ones under each of their names. Those of FSDP1 and ZeRO are shards.Held."""
    bare, flattened, found = bare_names(model), fsdp1.originals(model), {}
    for prefix, module in model.named_modules(remove_duplicate=False):
        plain = {key: own for key, own in pytorch.own_parameters(module).items() if not pytorch.is_flattened(own)}
        for key, own in {**flattened.get(module, {}), **plain}.items():
            name = bare(f"{prefix}.{key}" if prefix else key)
            if found.setdefault(name, own) is not own:
                raise Error(f"two modules in the list have a parameter {name}. Pipeline stages need the names of the whole "
                            "model; pass separate models in a torch.nn.ModuleList")
    parts = parts_of(model)
    return {name: parts.get(id(own), own) for name, own in found.items()}


def first_names(named):
    """{id: name} of such parameters. A tied one has the first of its names."""
    names = {}
    for name, tensor in named.items():
        names.setdefault(id(tensor), name)
    return names


def _declared_heads(model):
    """The layers that get_output_embeddings names. Their vocabulary may be padded unlike that of the inputs."""
    heads = set()
    for module in model.modules():
        if hasattr(type(module), "get_output_embeddings"):
            with contextlib.suppress(AttributeError, NotImplementedError, TypeError):  # It may have none.
                heads.add(module.get_output_embeddings())
    return heads


def embeddings_of(model, union, asks_model=True):
    """Names of the weights of input embeddings and of the output head: a linear layer with an output for each word.
    `union` completes a dict by name with those of the other processes."""
    bare = bare_names(model)
    layers = {bare(f"{prefix}.weight" if prefix else "weight"): module for prefix, module in model.named_modules()}
    words = union({name: layer.num_embeddings for name, layer in layers.items() if isinstance(layer, torch.nn.Embedding)})
    heads = union({name: None for name, layer in layers.items()
                   if isinstance(layer, torch.nn.Linear) and layer.out_features in words.values()})
    declared = _declared_heads(model) if asks_model else ()
    return [*words, *list(heads)[-1:], *(name for name, layer in layers.items() if layer in declared)]


def experts_of(model: torch.nn.Module, named: dict[str, torch.Tensor]) -> dict[str, int]:
    """The number of experts in each of the `named` parameters with three or more dimensions, except kernels."""
    bare = bare_names(model)
    convolutions = tuple(bare(f"{prefix}.{key}" if prefix else key) for prefix, module in model.named_modules()
                         if hasattr(module, "kernel_size") for key in ("weight", "parametrizations.weight"))

    def is_kernel(name, shape):  # Functional convolutions have no module. Their windows are small, or square patches.
        is_window = max(shape[-2:]) < WINDOW_MAX or shape[-2] == shape[-1] <= PATCH_MAX
        return name.startswith(convolutions) or (len(shape) > 3 and is_window and "expert" not in name)

    return {name: tensor.shape[0] for name, tensor in named.items() if len(shape := tensor.shape) >= 3
            and min(shape[0], *shape[-2:]) > 1 and not is_kernel(name, shape)}


def _places(model, keys_of):
    """{bare name: (module, attribute)} for the tensors that `keys_of(module)` names."""
    bare = bare_names(model)
    return {bare(f"{prefix}.{key}" if prefix else key): (module, key) for prefix, module in model.named_modules()
            for key in keys_of(module) if getattr(module, key, None) is not None}


def persistent_buffers(model):
    """{bare name: (module, attribute)} for the buffers that are part of the state dict."""
    return _places(model, lambda module: [key for key, is_saved in pytorch.own_buffers(module).items() if is_saved])


def _buffers(model, wanted, all_buffers):
    """The buffers and frozen parameters that are named in `wanted`, and with `all_buffers` each persistent buffer."""
    places = _places(model, lambda module: [
        *pytorch.own_buffers(module),
        *(key for key, own in module.named_parameters(recurse=False) if not own.requires_grad)])
    persistent, found = persistent_buffers(model) if all_buffers else {}, []
    for name, place in places.items():
        tensor = getattr(*place)
        fits = NAME.fullmatch(name) and tensor.numel() > 0 and tensor.dtype in BUFFER_TYPES and is_dense(tensor)
        if name in wanted and id(tensor) in parts_of(model):
            raise Error(f"buffers: {name} is a parameter that the optimizer shards: register it as a buffer instead")
        if name in wanted and not fits:
            raise Error(f"buffers: {name} cannot be exchanged. It needs real, dense values, and a name of at most 127 "
                        "letters, digits and . _ / -")
        if name in wanted or (name in persistent and fits):
            mirror = BufferMirror(*place, as_weight=not all_buffers)
            found.append(Exchanged(name, mirror.values, mirror=mirror, is_buffer=all_buffers,
                                   is_discrete=mirror.is_discrete))
    return found


def is_dense(tensor):
    """Whether a tensor is an array in memory, unlike offloaded, sparse and most quantized weights."""
    tensor = local(tensor)
    return tensor.layout == torch.strided and not (
        tensor.is_meta or tensor.is_quantized or hasattr(tensor, "__tensor_flatten__"))


def exchanged(model, masters=None, buffers=(), embeddings=None, all_buffers=True, in_place=(), ranks=None,
              experts=None, bounds=None, asks_model=True):
    """The tensors that the ensemble shares, in the order of the model.

    masters     {name: tensor}: float32 copies of parameters that have a lower precision, as the optimiser keeps them
    buffers     names of non-persistent buffers and frozen parameters that are averaged too
    embeddings  names of the input embeddings and the output head; default: found by the types of modules
    experts     {name: count} for parameters that fuse several experts; default: see experts_of
    bounds      {name: (lowest, highest)} for parameters that must stay in a range
    all_buffers False: only the named buffers, which gives the layout of version 0.1
    asks_model  False: the head is found by its size alone, which gives the roles of version 0.3
    in_place    ids of parameters that have no master weights anywhere, and so may have 16 bits
    ranks       all of them call this together, and get the tensors of all

    Names are those of the bare model; with the prefixes of wrappers they are understood, too."""
    bare = bare_names(model)
    masters = {bare(name): tensor for name, tensor in (masters or {}).items()}
    wanted = {bare(name) for name in buffers}
    special = None if embeddings is None else {bare(name) for name in embeddings}

    def union(mine):
        return mine if ranks is None else {name: value for name, (_, value) in stages.union(ranks, mine).items()}

    everything = named_parameters(model)
    names = first_names(everything)
    heads = special if special is not None else {
        names[id(everything[name])] for name in embeddings_of(model, union, asks_model) if name in everything}
    named = {name: everything[name] for name in names.values() if everything[name].requires_grad}
    stacks = experts_of(model, named) if experts is None else {bare(name): count for name, count in experts.items()}
    ranges = {names.get(id(everything.get(bare(name))), bare(name)): checked_bounds(name, given)
              for name, given in (bounds or {}).items()}
    if unknown := ranges.keys() - union(dict.fromkeys(named)).keys():
        raise Error(f"bounds: the model has no parameter {min(unknown)} that is trained")
    averaged = _buffers(model, wanted, all_buffers)
    known = set(union(dict.fromkeys([*named, *(entry.name for entry in averaged)])))
    for what, names in (("masters", set(masters)), ("buffers", wanted), ("embeddings", special or set()),
                        ("experts", set(stacks))):
        if names - known:
            raise Error(f"{what}: the model has no {min(names - known)} that is trained or averaged")
    tensors = []
    for name, tensor in named.items():
        if tensor.numel() == 0:
            raise Error(f"{name} has no elements here. Does another library keep them? Use FSDP2 "
                        "(fully_shard) for sharded models")
        master = masters.get(name)
        is_rounded = master is None and tensor.dtype in HALF_TYPES and id(getattr(tensor, "parameter", tensor)) in in_place
        values = tensor if master is None else master
        if not NAME.fullmatch(name):
            raise Error(f"{name}: names of parameters have at most 127 letters (A-Z, a-z), digits and . _ / - here: rename "
                        "that part of the model")
        if values.dtype in (torch.float64, torch.complex64, torch.complex128):
            raise Error(f"{name} is {str(values.dtype).removeprefix('torch.')}, and only float32 is exchanged: call model.float()")
        if values.dtype != torch.float32 and not is_rounded:
            raise Error(f"{name} is {str(values.dtype).removeprefix('torch.')}: steps are too small for that precision. "
                        "Keep parameters in float32 (from_pretrained(..., dtype=torch.float32)) and compute in bfloat16 "
                        "(autocast, or FSDP2's MixedPrecisionPolicy), or give the optimiser's float32 copies as masters={name: tensor}. "
                        "To train in 16 bits all the same, pass optimizer= with one that updates the parameters directly")
        if values.device.type == "meta":
            raise Error(f"{name} has no values yet (device meta): initialise the model first")
        if master is not None and master.shape != tensor.shape:
            raise Error(f"{name}: its master has the shape {tuple(master.shape)}, not {tuple(tensor.shape)}")
        tensors.append(Exchanged(name, values, None if master is None else tensor, name in heads, is_rounded=is_rounded,
                                 experts=0 if name in heads else stacks.get(name, 0), bounds=ranges.get(name)))
    tensors = _with_absent(tensors, union)
    if not tensors:
        raise Error("the model has no parameter that is trained (requires_grad)")
    tensors += _with_absent(averaged, union)
    set_layers(tensors)
    return in_order_of_use(tensors)


def _with_absent(tensors, union):
    """`tensors` together with those that only other processes hold, in the order of the whole model."""
    mine = {entry.name: entry for entry in tensors}
    flags = ("is_embedding", "is_buffer", "is_discrete", "experts", "bounds")
    described = union({entry.name: (tuple(entry.tensor.shape), {flag: getattr(entry, flag) for flag in flags})
                       for entry in tensors})
    return [mine.get(name) or Exchanged(name, Held(torch.empty(0), shape, Box((0,), (0,))), is_absent=True, **kind)
            for name, (shape, kind) in described.items()]


def appeared(model, tensors):
    """The name of a parameter that is trained and not among `tensors` (what `exchanged` found earlier), or None."""
    known = {id(entry.in_module) for entry in tensors}
    for name, tensor in model.named_parameters():
        if tensor.requires_grad and id(tensor) not in known:
            return bare_names(model)(name)
    return None
