"""Seeded random plans for `diloco sim`, over all its options and many orders of magnitude."""

import math
import random

RANGES = {"speed": (0.01, 100), "machine": (1, 64), "mtbi": (3e3, 1e10), "return": (1e-3, 1e9), "rescale": (1e-3, 1e6),
          "link": (1, 1e13), "site-link": (1e3, 1e13), "latency": (1e-6, 1e4), "price": (0.01, 100),
          "step": (1e-4, 1e4), "parameters": (1, 1e14), "days": (0.01, 3650), "seed": (1, 1e9)}


def random_plan(seed, folder):
    """Return the arguments of a plan. Its files go into `folder`."""
    rng = random.Random(seed)

    def draw(low, high):
        return math.exp(rng.uniform(math.log(low), math.log(high)))

    options = {name: f"{draw(*bounds):.3g}" for name, bounds in RANGES.items() if rng.random() < 0.4}
    chips = round(draw(512, 1e7))
    if seed % 4 == 0:
        options.pop("speed", None)
        options["speeds"] = ",".join(f"{draw(0.05, 20):.2g}x:{chips}" for _ in range(rng.randint(2, 8)))
    elif seed % 4 == 1:
        options["capacity"], gap = folder / "capacity.txt", draw(1, 1e6)
        changes = [f"{(i + 1) * gap} {rng.choice((0, chips // 3, chips))}\n" for i in range(round(draw(1, 9e4)))]
        options["capacity"].write_text(f"0 {chips}\n" + "".join(changes))
    else:
        options["chips"] = chips
    if "capacity" not in options and rng.random() < 0.4:
        options |= {"stays": f"{draw(1, 1e7):.3g}", "gone": f"{draw(1, 1e7):.3g}"}
    if rng.random() < 0.5:
        options["learners"] = ",".join(map(str, rng.sample(range(8, 65), round(draw(1, 16)))))
    if rng.random() < 0.4:
        options["html"] = folder / "plan.html"
    flags = [flag for flag in ("--whole", "--elastic", "--quiet-pauses") if rng.random() < 0.35]
    if "--elastic" in flags:
        options |= {"min-machines": round(draw(1, 100)), "machine-step": round(draw(1, 10)),
                    "settle": f"{draw(1e-3, 1e4):.3g}"}
    if seed % 5 == 2:
        options |= {"memory": f"{draw(1e6, 1e13):.3g}", "doubling-cost": f"{draw(1e-3, 99):.3g}"}
    flags.append("--explain" if seed % 3 == 0 else "--json")
    return [f"--{name}={value}" for name, value in options.items()] + flags
