"""A tiny YOLO learns as well in a job with a kill as alone: test_ultralytics.py --build DIR."""
import functools
import json
import os
import pathlib
import random
import signal
import sys
import tempfile

SETTINGS = tempfile.TemporaryDirectory()
os.environ.update(YOLO_OFFLINE="true", YOLO_AUTOINSTALL="false", YOLO_CONFIG_DIR=SETTINGS.name, YOLO_VERBOSE="false")
ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests" / "integration"), str(ROOT / "docs" / "examples")]
from lib import idioms
from lib.ensemble import check, main
from lib.torch_jobs import Job, diloco

# isort: split
import safetensors.torch
import ultralytics
import yolo
from PIL import Image, ImageDraw
from test_python_idioms import check_each_item_once_a_pass
from ultralytics.data.build import InfiniteDataLoader

(ultralytics.utils.USER_CONFIG_DIR / "Arial.ttf").touch()  # Or it would be downloaded.
IMAGES, EPOCHS, SIZE = 128, 8, 64
MODEL = {"nc": 2, "head": [[[3], 1, "Detect", ["nc"]]],
         "backbone": [[-1, 1, "Conv", [width, 3, stride]] for width, stride in ((8, 2), (16, 2), (32, 2), (32, 1))]}
OPTIONS = {"model": "tiny.yaml", "data": "data.yaml", "epochs": EPOCHS, "imgsz": SIZE, "batch": 8, "nbs": 8,
           "device": "cpu", "workers": 0, "cache": "ram", "val": False, "plots": False, "save": False, "mosaic": 0,
           "hsv_h": 0, "hsv_s": 0, "hsv_v": 0, "pretrained": False, "amp": False, "exist_ok": True}


def write_data(folder):
    """Red and green boxes on black."""
    draw = random.Random(0)
    for split, count in (("train", IMAGES), ("val", 32)):
        for kind in ("images", "labels"):
            (folder / kind / split).mkdir(parents=True)
        for number in range(count):
            image, label, side = Image.new("RGB", (SIZE, SIZE)), number % 2, draw.randint(14, 26)
            x, y = (draw.randint(0, SIZE - side) for _ in range(2))
            ImageDraw.Draw(image).rectangle((x, y, x + side, y + side), ("red", "green")[label])
            image.save(folder / "images" / split / f"{number}.png")
            box = (value / SIZE for value in (x + side / 2, y + side / 2, side, side))
            (folder / "labels" / split / f"{number}.txt").write_text(" ".join(map(str, (label, *box))))
    (folder / "tiny.yaml").write_text(json.dumps(MODEL))
    (folder / "data.yaml").write_text(json.dumps({"path": str(folder), "train": "images/train", "val": "images/val",
                                                  "names": ["red", "green"]}))


class OwnLoop(yolo.Trainer):
    """The obvious port, which leaves the epochs to Ultralytics."""

    def __init__(self, **options):
        super().__init__(**options)
        self.callbacks["on_pretrain_routine_end"][-1] = OwnLoop.join
        self.callbacks["on_train_epoch_end"].pop()

    def join(self):
        self.learner = diloco.Learner(self.model, data=self.train_loader, optimizer=self.optimizer)

    def optimizer_step(self):
        super().optimizer_step()
        self.stop |= self.learner.ended is not None


def train(kind, dies_at=None, **options):
    """Returns the rate of each step."""
    def watch(own):
        rates.append(own.optimizer.param_groups[0]["lr"])
        if dies_at is not None and own.learner._progress.tokens > dies_at * own.learner.info.token_budget:
            signal.raise_signal(signal.SIGKILL)

    rates, trainer = [], kind(**{**OPTIONS, "project": os.path.abspath("runs"), **options})
    trainer.callbacks["on_pretrain_routine_end"].insert(0, lambda _: idioms.start_together())
    trainer.add_callback("on_train_batch_end", watch)
    trainer.train()
    trainer.learner.close()
    if not trainer.learner.in_job:
        safetensors.torch.save_file(trainer.model.state_dict(), "alone.safetensors")
    return rates


def score(weights):
    trainer = yolo.DetectionTrainer(overrides={**OPTIONS, "project": os.path.abspath("runs")})
    trainer._setup_train()
    trainer.ema.ema.load_state_dict(safetensors.torch.load_file(weights))
    trainer.epoch, trainer.loss = 0, next(trainer.model.parameters()).sum()
    trainer.loss_items = trainer.model.loss(trainer.preprocess_batch(next(iter(trainer.train_loader))))[1]
    return trainer.validate()[0]["metrics/mAP50(B)"]


def with_a_kill(job, kind, **options):
    """Returns the rates of the restarted learner, and the export's score."""
    def start(uid, number, dies_at=None):
        job.fork_learner(uid, number, lambda: (os.environ.update(TOGETHER="2"), train(kind, dies_at, **options))[1])

    start("first", 0, dies_at=0.5)
    start("second", 1)
    job.wait_exit("first.0", 300, code=-signal.SIGKILL)
    start("again", 0)
    rates, _ = job.result("again.0", 300), job.result("second.0", 300)
    job.export()
    return rates, job.call(lambda: score("final/model.safetensors"))


def new_job(build):
    job = Job(build, EPOCHS * IMAGES, interval=8, heartbeatSeconds=0.2, data={"leaseSequences": 32})
    write_data(job.folder)
    return job


def test_the_example_learns_as_well_as_alone(build):
    """Each of the two learners has half the batch, as the guide advises."""
    with new_job(build) as job:
        alone = job.call(functools.partial(train, yolo.Trainer), 300)
        expected = job.call(lambda: score("alone.safetensors"))
        rates, found = with_a_kill(job, yolo.Trainer, batch=4, nbs=4)
        print(f"mAP50: {expected:.2f} alone, {found:.2f} in the job")
        check(expected > 0.3 and found > 0.8 * expected, f"{found} for {expected}")
        check(rates == sorted(rates, reverse=True) and rates[0] < 0.75 * max(alone) and rates[-1] == alone[-1],
              f"{rates} for {alone}")


def test_its_own_loop_is_warned_of(build):
    with new_job(build) as job:
        _, found = with_a_kill(job, OwnLoop)
        print(f"mAP50: {found:.2f}")
        for uid in ("second.0", "again.0"):
            check(any(fix in job.log(uid) for fix in ("in learner.epochs(n)", "from learner.progress")), job.log(uid))


def test_its_loader_trains_each_item_once_a_pass(build):
    check_each_item_once_a_pass(build, InfiniteDataLoader)


if __name__ == "__main__":
    main([test_the_example_learns_as_well_as_alone, test_its_own_loop_is_warned_of,
          test_its_loader_trains_each_item_once_a_pass])
