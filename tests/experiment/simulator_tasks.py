"""Models and data for simulator.py. Every weight has a leading axis of learners, so one pass serves them all.

A task has `weights` (name: initial value; names that start with "emb" are not orthogonalized), `batch(rows)`, and
`loss(weights, batch)`, which returns one loss per learner. Rows from `size` on are held out."""

import fcntl
import functools
import glob
import gzip
import os
import pathlib
import re

import torch
import torch.nn.functional as F

CACHE = pathlib.Path(os.environ.get("SIM_CACHE", "build/simulator")).resolve()  # Learners run in other folders.
IMAGES = os.environ.get("FASHION_MNIST", "/usr/share/datasets/fashion-mnist")


def cached(make):
    @functools.cache
    def load(*arguments):
        path = CACHE / "-".join((make.__name__, *arguments))
        CACHE.mkdir(parents=True, exist_ok=True)
        with open(f"{path}.lock", "w") as lock, torch.random.fork_rng():  # A job's learners all ask at once.
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not path.exists():
                torch.save(make(*arguments), f"{path}.partial")
                os.replace(f"{path}.partial", path)
        return torch.load(path)

    return load


@cached
def corpus(name):
    data = (
        gzip.open("/usr/share/dictd/gcide.dict.dz").read()
        if name == "dictionary"
        else b"".join(open(path, "rb").read() for path in sorted(glob.glob("/usr/lib/python3.*/*.py")))
    )
    return torch.frombuffer(bytearray(re.sub(rb" +", b" ", data)), dtype=torch.uint8) & 127


@cached
def images():
    def read(name, header):
        return torch.cat(
            [
                torch.frombuffer(
                    bytearray(gzip.open(f"{IMAGES}/{part}-{name}-ubyte.gz").read()), dtype=torch.uint8, offset=header
                )
                for part in ("train", "t10k")
            ]
        )

    return F.avg_pool2d(read("images-idx3", 16).view(-1, 1, 28, 28) / 127.5 - 1, 2), read("labels-idx1", 8).long()


def matrix(rows, columns):
    return (2 * torch.rand(rows, columns) - 1) / columns**0.5


def lookup(table, ids):
    return F.embedding(
        ids + table.shape[1] * torch.arange(len(ids)).view(-1, *[1] * (ids.dim() - 1)), table.flatten(0, 1)
    )


def entropy(logits, labels):
    return F.cross_entropy(logits.flatten(0, -2), labels.flatten(), reduction="none").view(len(logits), -1).mean(1)


class Task:
    frozen, held_out = {}, 4096

    def linear(self, w, name, x):
        y = x @ w[name].mT if name in w else x @ self.frozen[name].T
        if name + ".A" in w:
            y = y + 2 * (x @ w[name + ".A"].mT) @ w[name + ".B"].mT
        return y + w[name + ".bias"][:, None] if name + ".bias" in w else y

    def adapt(self, names):
        """Freeze everything, and add LoRA of rank 8."""
        self.frozen, self.weights = self.weights, {}
        for name in names:
            rows, columns = self.frozen[name].shape
            self.weights |= {name + ".A": matrix(8, columns), name + ".B": torch.zeros(rows, 8)}


class Text(Task):
    """A transformer of 76 k parameters on 32 bytes. `tune` and `lora` take it from the dictionary to Python source."""

    held_out = 768

    def __init__(self, kind):
        self.text = corpus("dictionary" if kind == "text" else "python")
        self.size = len(self.text) // 33 - self.held_out
        self.order = torch.randperm(len(self.text) // 33, generator=torch.Generator().manual_seed(0))
        self.weights = {
            "emb": 0.02 * torch.randn(128, 64),
            "emb.position": 0.02 * torch.randn(32, 64),
            "norm": torch.ones(64),
        }
        for i in "01":
            self.weights |= {
                i + name: 0.02 * torch.randn(shape)
                for name, shape in {"qkv": (192, 64), "out": (64, 64), "up": (128, 64), "down": (64, 128)}.items()
            }
        if kind != "text":
            self.weights = torch.load(CACHE / "pretrained")
        if kind == "lora":
            self.adapt([name for name in self.weights if name[0] in "01"])

    def batch(self, rows):
        return self.text[33 * self.order[rows][..., None] + torch.arange(33)].long()

    def loss(self, w, ids):
        emb, position, norm = (
            w[n] if n in w else self.frozen[n].expand(len(ids), *self.frozen[n].shape)
            for n in ("emb", "emb.position", "norm")
        )
        x = (lookup(emb, ids[..., :-1]) + position[:, None]).flatten(1, 2)
        for i in "01":
            q, k, v = self.linear(w, i + "qkv", F.layer_norm(x, [64])).view(-1, 32, 3, 2, 32).permute(2, 0, 3, 1, 4)
            mixed = F.scaled_dot_product_attention(q, k, v, is_causal=True).transpose(1, 2).reshape(x.shape)
            x = x + self.linear(w, i + "out", mixed)
            x = x + self.linear(w, i + "down", F.relu(self.linear(w, i + "up", F.layer_norm(x, [64]))))
        return entropy(F.layer_norm(x, [64]) @ (emb * norm[:, None]).mT, ids[..., 1:])


class Residual(Task):
    """A residual MLP of width 64. `bytes` predicts a byte from the last eight, `regress` follows a random network
    with little noise, and `denoise` is a diffusion objective on 14 x 14 images."""

    def __init__(self, kind):
        self.kind, (inputs, outputs) = kind, {"bytes": (96, 128), "regress": (32, 8), "denoise": (197, 196)}[kind]
        self.head = "emb.head" if kind == "bytes" else "head"
        self.weights = {
            "in": matrix(64, inputs),
            "in.bias": torch.zeros(64),
            self.head: matrix(outputs, 64),
            self.head + ".bias": torch.zeros(outputs),
        }
        for i in "01":
            self.weights |= {i + "up": matrix(96, 64), i + "up.bias": torch.zeros(96), i + "down": matrix(64, 96)}
        if kind == "bytes":
            self.weights["emb"], self.text, self.held_out = torch.randn(128, 12), corpus("dictionary"), 16384
            self.size = len(self.text) // 9 - self.held_out
        elif kind == "regress":
            draw = functools.partial(torch.randn, generator=torch.Generator().manual_seed(0))
            self.size, self.x = 200000, draw(204096, 32)
            self.y = F.gelu(self.x @ draw(32, 48) / 5) @ draw(48, 8) / 4 + 0.2 * draw(204096, 8)
        else:
            self.size, self.x = 60000, images()[0].flatten(1)

    def batch(self, rows):
        if self.kind == "bytes":
            return self.text[rows[..., None] * 7919 % (self.size + self.held_out) * 9 + torch.arange(9)].long()
        if self.kind == "regress":
            return self.x[rows], self.y[rows]
        clean, angle = self.x[rows], torch.rand(*rows.shape, 1) * torch.pi / 2
        return torch.cat([angle.cos() * clean + angle.sin() * torch.randn_like(clean), 4 * angle], -1), clean

    def loss(self, w, batch):
        x, y = (lookup(w["emb"], batch[..., :-1]).flatten(2), batch[..., -1]) if self.kind == "bytes" else batch
        x = self.linear(w, "in", x)
        for i in "01":
            x = x + self.linear(w, i + "down", F.gelu(self.linear(w, i + "up", F.layer_norm(x, [64]))))
        if self.kind == "bytes":
            return entropy(self.linear(w, self.head, F.layer_norm(x, [64])), y)
        return (self.linear(w, self.head, x) - y).square().mean((1, 2))


class Ratings(Task):
    """Matrix factorization: nothing but embeddings."""

    size, held_out = 200000, 16384

    def __init__(self, _):
        random = torch.Generator().manual_seed(0)
        true = torch.randn(2000, 8, generator=random) / 8**0.25
        self.ids = (torch.rand(216384, 2, generator=random) ** 2 * 1000).long() + torch.tensor([0, 1000])
        self.y = true[self.ids].prod(1).sum(1) + 0.5 * torch.randn(216384, generator=random)
        self.weights = {"emb": 0.1 * torch.randn(2000, 16)}

    def batch(self, rows):
        return self.ids[rows], self.y[rows]

    def loss(self, w, batch):
        user, item = lookup(w["emb"], batch[0]).unbind(2)
        return ((user * item).sum(2) - batch[1]).square().mean(1)


class Resnet(Task):
    """Four convolutions with batch normalization on Fashion-MNIST at 14 x 14. Validation uses batch statistics."""

    size = 60000

    def __init__(self, _):
        self.x, self.y = images()
        self.weights = {"head": matrix(10, 32), "head.bias": torch.zeros(10)}
        for i, (outputs, inputs) in enumerate([(16, 1), (32, 16), (32, 32), (32, 32)]):
            self.weights |= {
                f"{i}": matrix(outputs, 9 * inputs),
                f"{i}.scale": torch.ones(outputs),
                f"{i}.bias": torch.zeros(outputs),
            }

    def batch(self, rows):
        return self.x[rows], self.y[rows]

    def loss(self, w, batch):
        def layer(i, x, stride):
            x = F.conv2d(x, w[i].reshape(-1, w[i].shape[2] // 9, 3, 3), stride=stride, padding=1, groups=len(w[i]))
            return F.batch_norm(x, None, None, w[i + ".scale"].flatten(), w[i + ".bias"].flatten(), training=True)

        x = layer("1", layer("0", batch[0][:, :, 0].transpose(0, 1), 2).relu(), 2).relu()
        x = (x + layer("3", layer("2", x, 1).relu(), 1)).relu().mean((2, 3))
        return entropy(self.linear(w, "head", x.view(len(x), -1, 32).transpose(0, 1)), batch[1])


@cached
def definitions():
    """Dictionary definitions after five layers of MiniLM, their parts of speech, and the sixth layer's weights."""
    import transformers

    name, kinds = "sentence-transformers/all-MiniLM-L6-v2", ["n", "a", "v. t", "v. i"]
    text = gzip.open("/usr/share/dictd/gcide.dict.dz").read().decode("latin1")
    found = re.findall(r"\\, (n|a|v\. t|v\. i)\.[^\n]*\n +(?:1\. )?[A-Z][a-z]* ([a-z][a-z ,;]{40,})", text)
    ids = transformers.AutoTokenizer.from_pretrained(name)(
        [words for _, words in found], truncation=True, max_length=8
    )["input_ids"]
    kept = [
        i for i in torch.randperm(len(ids), generator=torch.Generator().manual_seed(0)).tolist() if len(ids[i]) == 8
    ][:10000]
    model = transformers.AutoModel.from_pretrained(name).eval()
    last, model.encoder.layer = model.encoder.layer[5].state_dict(), model.encoder.layer[:5]
    with torch.no_grad():
        states = torch.cat([model(part).last_hidden_state for part in torch.tensor([ids[i] for i in kept]).split(100)])
    return states, torch.tensor([kinds.index(found[i][0]) for i in kept]), last


class Classify(Task):
    """The last layer of the pretrained MiniLM and a fresh head: all weights (`bert`), LoRA, or the head alone."""

    held_out = 2000

    def __init__(self, kind):
        self.x, self.y, last = definitions()
        self.size, self.weights = len(self.x) - self.held_out, {n.removesuffix(".weight"): v for n, v in last.items()}
        if kind != "bert":
            self.adapt(["attention.self.query", "attention.self.value"] * (kind == "bert-lora"))
        self.weights |= {"head": 0.02 * torch.randn(4, 384), "head.bias": torch.zeros(4)}

    def batch(self, rows):
        return self.x[rows], self.y[rows]

    def loss(self, w, batch):
        def dense(name, x):
            return self.linear(w, name, x) + self.frozen.get(name + ".bias", 0)

        def norm(name, x):
            scale, bias = (w[n][:, None] if n in w else self.frozen[n] for n in (name, name + ".bias"))
            return F.layer_norm(x, [384]) * scale + bias

        x = batch[0][:, :, 0]  # Only the first token is classified.
        k, v = (
            dense("attention.self." + n, batch[0].flatten(1, 2)).view(-1, 8, 12, 32).transpose(1, 2)
            for n in ("key", "value")
        )
        mixed = F.scaled_dot_product_attention(dense("attention.self.query", x).view(-1, 12, 1, 32), k, v).reshape(
            x.shape
        )
        x = norm("attention.output.LayerNorm", x + dense("attention.output.dense", mixed))
        x = norm("output.LayerNorm", x + dense("output.dense", F.gelu(dense("intermediate.dense", x))))
        return entropy(self.linear(w, "head", x), batch[1])


TASKS = {
    "text": Text,
    "tune": Text,
    "lora": Text,
    "bytes": Residual,
    "regress": Residual,
    "denoise": Residual,
    "ratings": Ratings,
    "resnet": Resnet,
    "bert": Classify,
    "bert-lora": Classify,
    "bert-head": Classify,
}
