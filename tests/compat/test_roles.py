"""Builds transformers' causal language models and torchtitan's debug models on the meta device, and compares the
roles that a learner finds with their configurations: test_roles.py transformers|torchtitan.

The two libraries need separate environments."""
import importlib
import os
import pathlib
import pkgutil
import sys

os.environ["HF_HUB_OFFLINE"] = "1"
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import main
from lib.roles import causal_model, check_rows


def test_transformers(_build):
    transformers = importlib.import_module("transformers")
    auto = importlib.import_module("transformers.models.auto.modeling_auto")
    transformers.logging.set_verbosity_error()
    check_rows(auto.MODEL_FOR_CAUSAL_LM_MAPPING_NAMES, lambda name: causal_model(transformers, name), 20)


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
