"""Draws of correct scripts whose loaders read far ahead, or that read their loader's length."""
import itertools
import json

from draws import Fault, Machine

IDLE_SHARE_MAX = 0.15
SPARE_STEPS = 4  # A learner that has waited may take so many at the very end.


class DeepPrefetch(Fault):
    """Both learners train until the end. That shows in the order of their steps, whatever their speeds are."""
    kind = "deep-prefetch"

    def adapt(self, plan, rng):
        ranks, self.prefetch = (2, 256) if plan.seed % 2 == 0 else (rng.choice((1, 2)), rng.choice((4, 16, 64, 256)))
        return plan.but(is_script=True, fleet=plan.fleet[-2:], ranks=ranks, workers=rng.choice((1, 2)),
                        epochs=1 if plan.seed % 2 == 0 else rng.choice((1, 3)), has_evaluator=False)

    def in_script(self, trainer):
        def step(*batch, step=trainer.step):
            with open(trainer.folder / "order", "a") as order:
                order.write(str(trainer.id) * (trainer.rank == 0))
            step(*batch)

        trainer.step, trainer.plan = step, trainer.plan.but(prefetch=self.prefetch)

    def act(self, job):
        job.await_end()
        job.notes["order"] = (job.folder / "order").read_text()

    def judge(self, result, control):
        order = result.notes["order"]
        for learner in "01":
            rest = len(order) - len(order.rsplit(learner, SPARE_STEPS)[0])
            if rest > IDLE_SHARE_MAX * len(order):
                yield f"learner {learner} has idled during the job's last {rest} of {len(order)} steps"


class ReadsLength(Fault):
    """The script reads len(loader) before each loop. It may also draw a batch early, as a GPU prefetcher does. The
    faster learner then waits for the other, so that its last epoch does not come twice."""
    kind = "reads-length"

    def adapt(self, plan, rng):
        self.draws_ahead = rng.random() < 0.5
        return plan.but(is_script=True, fleet=(Machine(), Machine(slowness=rng.choice((3, 4)))), has_evaluator=False,
                        epochs=1 if plan.seed % 2 == 0 else rng.choice((1, 3)))

    def in_script(self, trainer):
        def train_epoch(epoch):
            promised, steps = len(trainer.loader), 0
            early = (batch for batch, _ in itertools.pairwise(itertools.chain(trainer.loader, [None])))
            for batch in early if self.draws_ahead else trainer.loader:
                trainer.step(*batch)
                steps += 1
            if trainer.rank == 0:
                with open(trainer.folder / f"loops-{trainer.id}", "a") as loops:
                    print(json.dumps([epoch, promised, steps, trainer.learner.is_main]), file=loops)

        trainer.train_epoch = train_epoch

    def act(self, job):
        job.await_end()
        job.notes["loops"] = [list(map(json.loads, (job.folder / f"loops-{learner}").read_text().splitlines()))
                              for learner in range(2)]

    def judge(self, result, control):
        for learner, loops in enumerate(result.notes["loops"]):
            if (epochs := [epoch for epoch, *_ in loops]) != sorted(set(epochs)):
                yield f"learner {learner} got the epochs {epochs}"
            for epoch, promised, steps, is_main in loops:
                if steps != promised and (is_main or epoch != epochs[-1]):
                    yield f"learner {learner} got {steps} batches in epoch {epoch}, where len(loader) was {promised}"
