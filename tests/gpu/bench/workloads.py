"""The models that the benchmark trains, each with its optimizer, its data and its training step."""
import itertools
import math

import numpy
import torch
from llama import LowRank, Model, Tokens, head_loss
from torch import nn

IS_CUDA = torch.cuda.is_available()
DEVICE = "cuda" if IS_CUDA else "cpu"


def autocast():
    return torch.autocast(DEVICE, torch.bfloat16, enabled=IS_CUDA)


class Workload:
    """A subclass sets `model`, `optimizer`, `loader` and `tokens`, which is the size of a step."""

    def step(self, batch, progress):
        """Train on a batch, with a warm-up and a cosine decay of the rate. Return the loss."""
        factor = min(1, 0.01 + progress / 0.05) * (0.55 + 0.45 * math.cos(math.pi * min(progress, 1)))
        for group in self.optimizer.param_groups:
            group["lr"] = self.optimizer.defaults["lr"] * factor
        with autocast():
            loss = self.loss(batch.to(DEVICE, non_blocking=True))
        loss.backward()
        nn.utils.clip_grad_norm_(self.model.parameters(), 1.0)
        self.optimizer.step()
        self.optimizer.zero_grad()
        return loss.detach()


class Text(Workload):
    """Pretraining, or LoRA on a frozen model in bfloat16. Pretraining is compiled, as it would be in a long run."""

    def __init__(self, options):
        with torch.device(DEVICE):
            model = self.model = Model(options.model, options.length)
            if options.bfloat16 or (options.lora and IS_CUDA):
                model.bfloat16()
            model.requires_grad_(not options.lora)
            for block, name in itertools.product(model.blocks, "q k v o gate up down".split() if options.lora else ()):
                setattr(block, name, LowRank(getattr(block, name), options.lora))
        if IS_CUDA and not options.lora:
            model.loss = torch.compile(head_loss)
            for block in model.blocks:
                block.compile()
        trained = [one for one in model.parameters() if one.requires_grad]
        groups = [{"params": [one for one in trained if one.dim() == 2]},
                  {"params": [one for one in trained if one.dim() == 1], "weight_decay": 0}]
        self.optimizer = torch.optim.AdamW(groups, options.rate, (0.9, 0.95), weight_decay=0.1, fused=IS_CUDA)
        self.loader = torch.utils.data.DataLoader(Tokens(options.corpus / "train.bin", options.length), options.batch,
                                                  shuffle=True, drop_last=True, pin_memory=IS_CUDA)
        self.tokens, self._held = options.batch * options.length, Tokens(options.corpus / "held.bin", options.length)

    def loss(self, batch):
        return self.model(batch)

    def held_out_loss(self):
        rows = [self._held[i] for i in numpy.linspace(0, len(self._held) - 1, 256 if IS_CUDA else 16).astype(int)]
        batches = torch.stack(rows).to(DEVICE).split(16)
        with torch.no_grad(), autocast(), torch.compiler.set_stance("force_eager"):
            return sum(self.model(batch).item() for batch in batches) / len(batches)


class Images(Workload):
    """A ResNet-50 in channels_last. Each class is a pattern, which the GPU adds noise to, so no loader holds it up."""

    CLASSES = 1000

    def __init__(self, options):
        from torchvision.models import resnet50
        torch.backends.cudnn.benchmark = True
        self.model = resnet50(num_classes=self.CLASSES).to(DEVICE, memory_format=torch.channels_last)
        self.optimizer = torch.optim.SGD(self.model.parameters(), options.rate, 0.9, weight_decay=5e-5, fused=IS_CUDA)
        self.loader = torch.utils.data.DataLoader(range(1 << 20), options.batch, shuffle=True, pin_memory=IS_CUDA)
        self.tokens, self._size = options.batch, options.length
        self._patterns = torch.randn(self.CLASSES, 3, 8, 8, device=DEVICE)

    def loss(self, batch):
        labels = batch % self.CLASSES
        images = nn.functional.interpolate(self._patterns[labels], size=self._size)
        images = (images + torch.randn_like(images)).contiguous(memory_format=torch.channels_last)
        return nn.functional.cross_entropy(self.model(images), labels)
