"""Compares the roles that a learner gives a model's tensors with the model's configuration, on the meta device."""
from lib.ensemble import check
from lib.torch_jobs import torch

# isort: split
from diloco import parameters


def numbers(config, word):
    """Yields the numbers in a nested configuration whose keys contain `word`."""
    for key, value in config.items() if isinstance(config, dict) else enumerate(config):
        if isinstance(value, (dict, list, tuple)):
            yield from numbers(value, word)
        elif word in str(key) and isinstance(value, int) and value > 1:
            yield value


def wrong_experts(model, named, config):
    counts, found = set(numbers(config, "experts")), parameters.experts_of(model, named)
    expected = {key: len(tensor) for key, tensor in named.items() if tensor.ndim > 2 and len(tensor) in counts
                and ("expert" in key or "moe" in key) and "shared" not in key}
    kernels = {f"{prefix}.{key}" for prefix, module in model.named_modules()
               if isinstance(module, torch.nn.modules.conv._ConvNd) for key, _ in module.named_parameters()}
    return [*(expected.items() - found.items()), *(kernels & found.keys())], bool(expected)


def wrong_embeddings(model, named, config):
    """A vocabulary may be as large as a hidden layer, or padded, so the names confirm what the sizes suggest."""
    sizes, every = set(numbers(config, "vocab_size")), parameters.named_parameters(model)
    found = {id(every[name]) for name in parameters.embeddings_of(model, lambda own: own) if name in every}
    tables = {id(module.weight) for module in model.modules() if isinstance(module, torch.nn.Embedding)}
    expected = tables | {id(tensor) for name, tensor in named.items() if tensor.ndim == 2 and (
        name.endswith("lm_head.weight") or len(tensor) in sizes and not any(map(str.isdecimal, name.split("."))))}
    return [name for name, tensor in named.items() if id(tensor) in found ^ expected]


def wrong_buffers(model):
    saved = {name for name, _ in model.named_buffers()} & model.state_dict().keys()
    found = parameters.persistent_buffers(model)
    return [*(saved - found.keys()), *(found.keys() - model.state_dict().keys())]


def check_rows(names, build, mixtures_min):
    """`build` returns the model and its configuration as a dict. Returns the rows that it cannot build."""
    unbuilt, wrong, mixtures = [], [], 0
    for name in names:
        try:
            with torch.device("meta"):
                model, config = build(name)
        except Exception as error:  # Its default configuration is incomplete, or it needs a GPU or another package.
            unbuilt.append(f"{name} ({type(error).__name__})")
            continue
        named = {key: tensor for key, tensor in model.named_parameters() if tensor.requires_grad}
        faults, is_mixture = wrong_experts(model, named, config)
        wrong += [(name, fault) for fault in faults + wrong_embeddings(model, named, config) + wrong_buffers(model)][:2]
        mixtures += is_mixture
    print(f"rows: {len(names) - len(unbuilt)}, {mixtures} with fused experts; cannot be built: {', '.join(unbuilt)}")
    check(not wrong and mixtures >= mixtures_min, f"{wrong}")
    return unbuilt


def causal_model(transformers, name):
    config = transformers.AutoConfig.for_model(name)
    return transformers.AutoModelForCausalLM.from_config(config), config.to_dict()
