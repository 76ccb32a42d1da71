"""Draws of one broken learner, strong or weak, and of healthy scripts that resemble one. All of them need a script."""
import dataclasses
import re

import torch
from draws import LENGTH, Fault, Machine

STRONG, WEAK = Machine(batch=32), Machine(batch=4)
NAMES_ONE = r"learners? ([\d, ]+?) (?:pulled|moves nothing)|from learner (\d+)|limits learner (\d+)"


def named_in(texts):
    """Return the ids of the learners that warnings about broken learners name."""
    lists = [next(filter(None, groups)) for text in texts for groups in re.findall(NAMES_ONE, text)]
    return {int(number) for one in lists for number in one.split(",")}


class Broken(Fault):
    """Learner 0 is broken from some time on. For odd seeds it is the strong one, and for even seeds a weak one."""

    def adapt(self, plan, rng):
        self.is_strong, self.at = plan.seed % 2 == 1, rng.choice((0.3, 0.4))
        others = (WEAK,) * (len(plan.fleet) - 2)
        fleet = (STRONG, WEAK, *others) if self.is_strong else (WEAK, STRONG, *others)
        return plan.but(is_script=True, fleet=fleet, ranks=1, workers=0)

    def act(self, job):
        job.reach(self.at)
        job.set_flag("broken")

    def replace(self, trainer, name, broken):
        """While the fault lasts, learner 0 calls `broken(healthy, ...)` in place of a method."""
        healthy = getattr(trainer, name)
        if trainer.id == 0:
            setattr(trainer, name,
                    lambda *given: broken(healthy, *given) if trainer.has_flag("broken") else healthy(*given))

    def judge(self, result, control):
        for learner in sorted(named_in(result.warnings) - {0}):
            yield f"a warning names the healthy learner {learner}"


class WrongData(Broken):
    last_word = r"learner 0 pulled the model away"
    true_warnings = last_word + r"|ModelGetsWorse|the model gets worse|TrainingTrouble|(from|limits) learner 0"

    def judge(self, result, control):
        yield from super().judge(result, control)
        if not self.is_strong and result.loss is not None and result.loss > control.loss + 0.3:
            yield f"a weak learner has raised the export's loss from {control.loss:.2f} to {result.loss:.2f}"


class OtherTokenizer(WrongData):
    kind = "other-tokenizer"

    def in_script(self, trainer):
        self.replace(trainer, "forward", lambda forward, items: forward((items * 37 + 11) % 256))


class RandomBytes(WrongData):
    kind = "random-bytes"

    def in_script(self, trainer):
        self.replace(trainer, "forward", lambda forward, items: forward(torch.randint_like(items, 256)))


class SkippedSteps(Broken):
    """A gradient scaler finds a value that is not finite in every step."""

    kind = "skipped-steps"
    last_word = r"learner 0 moves nothing"
    true_warnings = last_word + r"|LowMergedShare|TrainingTrouble"
    most_tokens = 10  # The others have to make up for it.

    def in_script(self, trainer):
        self.replace(trainer, "update", lambda update, loss: None)

    def judge(self, result, control):
        yield from super().judge(result, control)
        if 0 not in named_in(result.warnings):
            yield "no warning names the learner that moves nothing"


class RunningTotal(Broken):
    """The learner passes all its tokens so far, in place of those of the step, until its owner sees the error."""

    kind = "running-total"
    true_warnings = r"WaitingForQuorum|BelowMinimum"
    least_coverage = 0.9  # It reports up to four times its tokens in the 16 steps before the error.

    def in_script(self, trainer):
        report, total = trainer.report, 0

        def report_total(tokens, loss):
            nonlocal total
            total += tokens
            report(total if trainer.id == 0 and trainer.has_flag("broken") else tokens, loss)

        trainer.report = report_total

    def act(self, job):
        super().act(job)
        log = job.dir / "logs/learner-0.log"
        job.notes["error"] = job.until(lambda: "not a running total" in log.read_text(), "the step call's error")
        job.set_flag("broken", False)

    def judge(self, result, control):
        yield from super().judge(result, control)
        if not result.notes.get("error"):
            yield "the script got no error for its counts"


@dataclasses.dataclass(frozen=True)
class Habit:
    """Something that a correct script does, and that could be taken for a fault."""
    name: str

    def in_script(self, trainer):
        if not trainer.is_evaluator:
            getattr(self, self.name)(trainer)

    @staticmethod
    def set_rate(trainer, factor):
        update = trainer.update

        def update_at_rate(loss):
            trainer.optimizer.param_groups[0]["lr"] = 0.005 * factor(trainer.learner.progress)
            update(loss)

        trainer.update = update_at_rate

    def rate_from_zero_to_zero(self, trainer):
        self.set_rate(trainer, lambda progress: max(min(10 * progress, (1 - progress) / 0.9), 0))

    def rate_rises_again(self, trainer):
        self.set_rate(trainer, lambda progress: 8 if 0.4 < progress < 0.6 else 1)

    @staticmethod
    def scaler_skips(trainer):
        update = trainer.update
        trainer.update = lambda loss: update(loss) if torch.rand(()) > 0.1 else None

    @staticmethod
    def layers_freeze(trainer):
        update = trainer.update

        def update_head(loss):
            if trainer.learner.progress < 0.6:
                return update(loss)
            loss.backward(inputs=list(trainer.model.layers[-1].parameters()))
            trainer.optimizer.step()
            return trainer.optimizer.zero_grad()

        trainer.update = update_head

    @staticmethod
    def counts_vary(trainer):
        """The counts have the right mean, as if the items had different lengths."""
        report = trainer.report
        trainer.report = lambda tokens, loss: report(tokens + (tokens - LENGTH) * int(torch.randint(-1, 2, ())), loss)


class Lookalike(Fault):
    """A healthy, unequal fleet whose script has a habit. It must get no warning."""

    kind = "lookalike"
    HABITS = ("rate_from_zero_to_zero", "rate_rises_again", "scaler_skips", "layers_freeze", "counts_vary")

    def adapt(self, plan, rng):
        return plan.but(is_script=True, fleet=(STRONG, WEAK), ranks=1, workers=0,
                        habits=(Habit(self.HABITS[plan.seed % len(self.HABITS)]),))
