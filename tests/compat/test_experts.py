"""Builds transformers' causal language models and torchtitan's debug models on the meta device, and compares the
stacks of experts that a learner finds with their configurations: test_experts.py transformers|torchtitan.

The two libraries need separate environments."""
import importlib
import os
import pathlib
import pkgutil
import sys

os.environ["HF_HUB_OFFLINE"] = "1"
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main
from lib.torch_jobs import torch

# isort: split
from diloco import parameters


def expert_counts(config):
    """Yields the numbers in a nested configuration whose keys mention experts."""
    for key, value in config.items() if isinstance(config, dict) else enumerate(config):
        if isinstance(value, (dict, list, tuple)):
            yield from expert_counts(value)
        elif "experts" in str(key) and isinstance(value, int) and value > 1:
            yield value


def check_rows(names, build, rows_min):
    unbuilt, wrong, mixtures = [], [], 0
    for name in names:
        try:
            with torch.device("meta"):
                model, config = build(name)
        except Exception as error:  # Its default configuration is incomplete, or it needs a GPU or another package.
            unbuilt.append(f"{name} ({type(error).__name__})")
            continue
        named, counts = dict(model.named_parameters()), set(expert_counts(config))
        found = parameters.experts_of(model, named)
        expected = {key: len(tensor) for key, tensor in named.items() if tensor.ndim > 2 and len(tensor) in counts
                    and ("expert" in key or "moe" in key) and "shared" not in key}
        kernels = {f"{prefix}.{key}" for prefix, module in model.named_modules()
                   if isinstance(module, torch.nn.modules.conv._ConvNd) for key, _ in module.named_parameters()}
        if faults := [*(expected.items() - found.items()), *(kernels & found.keys())]:
            wrong.append((name, faults[0]))
        mixtures += bool(expected)
    print(f"{len(names) - len(unbuilt)} models, {mixtures} with fused experts; cannot be built: {', '.join(unbuilt)}")
    check(not wrong and mixtures >= rows_min, f"{wrong}")


def test_transformers(_build):
    def build(name):
        config = transformers.AutoConfig.for_model(name)
        return transformers.AutoModelForCausalLM.from_config(config), config.to_dict()

    transformers = importlib.import_module("transformers")
    auto = importlib.import_module("transformers.models.auto.modeling_auto")
    transformers.logging.set_verbosity_error()
    check_rows(auto.MODEL_FOR_CAUSAL_LM_MAPPING_NAMES, build, 20)


def test_torchtitan(_build):
    def build(name):
        module = importlib.import_module(f"{recipes.__name__}.{name}")
        recipe = min((key for key in vars(module) if key.endswith("debugmodel") and key[:4] == name[:4]), key=len)
        config = getattr(module, recipe)().model
        return config.build(), config.to_dict()

    recipes = importlib.import_module("torchtitan_recipes.tests.models")
    check_rows([module.name for module in pkgutil.iter_modules(recipes.__path__)], build, 2)


if __name__ == "__main__":
    main([test_transformers, test_torchtitan])
