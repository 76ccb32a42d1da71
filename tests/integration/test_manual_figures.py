#!/usr/bin/env python3
"""The sizes and costs of the spot walkthroughs, and the manual's Dockerfile, agree with what the commands print."""
import pathlib
import re
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
from lib.ensemble import check, main  # noqa: E402

ROOT = pathlib.Path(__file__).resolve().parents[2]
FIRST, LARGE = "docs/walkthroughs/spot.md", "docs/walkthroughs/spot-7b.md"
PAGE = (ROOT / LARGE).read_text()
MANIFEST = re.findall(r"(?ms)^```yaml\n(.*?)^```$", PAGE)[-1]
OPTIONS, TRANSCRIPT = re.search(r"(?ms)^\$ diloco check large.yaml (.*?)\n(.*?)^```$", PAGE).groups()
GB = 1e9
BOOT_DISK_GB = 100
RESERVED_GIB = 8  # What a node of 64 GiB keeps for the kubelet and its daemons, at most.


def diloco(build, *arguments):
    done = subprocess.run([pathlib.Path(build) / "bin/diloco", *arguments], capture_output=True, text=True, timeout=60,
                          check=False)
    check(done.returncode == 0 and not done.stderr, f"exit code {done.returncode}: {done.stderr}")
    return done.stdout


def sizes(build):
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as job:
        job.write(MANIFEST)
        job.flush()
        return diloco(build, "check", job.name, *OPTIONS.split())


def numbers(pattern, text):
    """Each # in the pattern stands for a number."""
    found = re.search(pattern.replace("#", r"(\d+(?:\.\d+)?)"), text)
    check(found, f"nothing matches {pattern}")
    return [float(number) for number in found.groups()]


def check_says(page, *phrases):
    text = " ".join((ROOT / page).read_text().split())
    for phrase in phrases:
        check(phrase in text, f"{page} does not say: {phrase}")


def test_sizes_are_those_of_check(build):
    said = sizes(build)
    stale = set(TRANSCRIPT.splitlines()) - {"...", *said.splitlines()}
    check(not stale, stale)

    shards, memory = numbers("(?s)syncer.shards: #.*needs +# GiB", said)
    cores, nodes = numbers("n2-highmem-# --num-nodes #", PAGE)  # Such a machine has 8 GiB for each core.
    check(nodes * ((8 * cores - RESERVED_GIB) // memory) >= shards, "the syncers do not fit their node pool on GKE")

    push, = numbers("# GB up", said)
    weights = numbers("weights of # GiB", said)[0] * 2**30 / GB
    check_says(LARGE, f"pushes up to {push:.1f} GB", f"needs {8 * push / 10:.0f} Gbit/s",
               f"downloads {weights:.0f} GB", f"Storing {2 * weights:.0f} GB",
               f"{2 * weights / shards / 0.125:.0f} seconds with {shards:.0f} volumes of 125 MB/s")

    per_node, spot = numbers("(?s)maxSkew: #.*scavenge: {max: #", MANIFEST)
    gbit_per_second = spot * 8 * push / (24 * numbers("--step #", OPTIONS)[0])
    check_says(LARGE, f"carries {gbit_per_second * per_node / shards:.1f} Gbit/s")
    machines = 1 + nodes + spot + 1  # With the first job's node and the fallback's.
    disk = sum(numbers("(?s)# GiB of disk.*output claim +# GiB", said)) + machines * BOOT_DISK_GB
    quota = numbers(r"\| # GB, which", PAGE)[0]
    check(disk <= quota <= 1.2 * disk, f"the volumes on GKE take {disk} GB")
    check_says(LARGE, f"{machines:.0f} of `IN_USE_ADDRESSES`")


def prices(page):
    """The figures of the page's table of costs: a list for EKS, and one for GKE."""
    section = (ROOT / page).read_text().split("## What it costs\n")[1].split("\n## ")[0]
    rows = re.findall(r"(?m)\| \**([\d.]+)\** \| \**([\d.]+)\** \|$", section)
    return [[float(cell) for cell in column] for column in zip(*rows)]


def test_costs_follow_from_the_prices(build):
    seconds, learners = numbers("(?s)activeDeadlineSeconds: #.*replicas: #", (ROOT / FIRST).read_text())
    eks, gke = prices(FIRST)
    for gpu, *rest, hourly, total in (eks, gke):
        check(hourly == round(learners * gpu + sum(rest), 2) and total == hourly * seconds / 3600, "the first job")
    check_says(FIRST, f"costs about ${eks[-1]:.0f}]")

    script = (ROOT / "docs/examples/train_large.py").read_text()
    length, batch = numbers('(?s)"--length", type=int, default=#.*"--batch", type=int, default=#', script)
    seconds, billions, gpus, fewest, most = numbers(
        "(?s)Seconds: #.*tokenBudget: #B.*nvidia.com/gpu: #.*replicas: #.*scavenge: {max: #", MANIFEST)
    tokens, step = gpus * length * batch, numbers("--step #", OPTIONS)[0]
    training = billions * 1e9 / tokens * step / 3600
    rented = round(1.5 * training)
    check_says(LARGE, f"At {tokens:,.0f} tokens in {step:.0f} s", f"take {training:.1f} hours",
               f"for {rented} hours in all")
    eks, gke = prices(LARGE)
    for cloud, (spot, on_demand, fee, rest, *sums) in (("EKS", eks), ("GKE", gke)):
        one, few, many = (count * (spot + fee) + rest for count in (1, fewest, most))
        expected = [few, many, round(one / 2), round(one / 2) + round(few * rented / fewest),
                    many * seconds / 3600]
        check(sums == expected, f"the 7 B job costs {expected}")
        check_says(LARGE, f"${(on_demand - spot) * rented / fewest:.0f} on {cloud}",
                   f"${most * (spot + fee) / 3:.0f} on {cloud}")
    check_says(LARGE, f"about ${round(eks[-2], -2):.0f} on EKS and ${round(gke[-2], -2):.0f} on GKE")


def test_the_dockerfile_starts_from_the_default_image(build):
    image = re.search(r"pytorch/pytorch:[\w.-]+", diloco(build, "submit", "--help"))[0]
    check_says("docs/examples/selftest.yaml", f"image: {image} ")
    check_says("docs/pytorch-reference.md", f"FROM {image} ", "pip install --break-system-packages")


if __name__ == "__main__":
    main([test_sizes_are_those_of_check, test_costs_follow_from_the_prices,
          test_the_dockerfile_starts_from_the_default_image])
