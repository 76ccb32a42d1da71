"""Under the real scheduler, a 7 B job with several shards runs in one of three zones, or tells its owner what to do.
Nodes and syncers are mocks (bench/zoned.py), so this needs root but no cluster."""
import functools
import os
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent / "bench"))
import zoned
from lib.kube import check, main
from zoned import ZONE, ZONES, sample

BUILD = pathlib.Path(sys.argv[sys.argv.index("--build") + 1] if "--build" in sys.argv else "build/release").resolve()
LEARNERS, SHARDS = 13, 15  # What the GKE sample gets.


def scenario(steps):
    return functools.wraps(steps)(lambda: zoned.run(BUILD, steps))


async def add_nodes(cluster, cpu_nodes, cores, gib):
    """All GPUs are in zone a."""
    for zone in ZONES:
        await cluster.add_nodes(zone, cpu_nodes, cpu=cores, gib=gib)
    await cluster.add_nodes("a", 2, cpu=12, gib=85, gpus=1)
    await cluster.add_nodes("a", 12, cpu=12, gib=85, gpus=1, spot=True)


def with_syncers(**syncer):
    job = sample()
    job["spec"]["syncer"] = syncer
    return job


async def runs_in_one_zone(cluster, pods):
    await cluster.grown(pods)
    await cluster.degraded("AsWanted")
    check(cluster.crossing() == 0, cluster.summary())
    check(not any("zones" in line for line in await cluster.said()), "a job in one zone was warned")


@scenario
async def a_job_stays_in_one_zone_until_its_gpus_move(cluster):
    await add_nodes(cluster, 3, 16, 64)
    await cluster.submit(sample())
    await runs_in_one_zone(cluster, LEARNERS)
    await cluster.add_nodes("c", 12, cpu=12, gib=85, gpus=1, spot=True)
    await cluster.remove_nodes(lambda name: "-spot-a" in name)
    await cluster.until("the learners have moved", lambda: cluster.zones("learner") == {"a": 1, "c": 12})
    said = await cluster.degraded("CrossZoneTraffic")
    check(f"syncers: {SHARDS} in a" in said and " in c" in said and "Set sync.trafficBudget" in said, said)
    await cluster.edit({"sync": {"trafficBudget": 2000}})
    await cluster.degraded("AsWanted")


@scenario
async def volumes_that_bind_at_once_are_reported_before_training(cluster):
    cluster.trains = False
    await add_nodes(cluster, 3, 16, 64)
    await cluster.submit(with_syncers(storage={"storageClassName": "immediate"}))
    await cluster.grown(5)
    said = await cluster.warned("CrossZoneTraffic")
    check("GB an hour" in said and "create the job again with the syncers in a" in said, said)
    await cluster.reset()
    cluster.trains = True
    await add_nodes(cluster, 3, 16, 64)
    await cluster.submit(with_syncers(template={"spec": {"nodeSelector": {ZONE: "a"}}}))
    await runs_in_one_zone(cluster, LEARNERS)


@scenario
async def the_sample_trains_on_24_cores(cluster):
    await add_nodes(cluster, 1, 8, 64)
    await cluster.submit(sample())
    await cluster.grown(LEARNERS)
    check(len(cluster.running("syncer")) == SHARDS, cluster.summary())


@scenario
async def syncers_without_room_get_a_remedy_that_works(cluster):
    await add_nodes(cluster, 1, 3.5, 64)  # Three syncers leave no room for a tenth of a core.
    await cluster.submit(sample())
    await cluster.until("the sized syncers", lambda: len(cluster.pending("syncer")) == SHARDS - 9)
    said = await cluster.degraded("Unschedulable")
    check("syncers find no node" in said and "request cpu: 100m for the container syncer" in said, said)
    container = {"name": "syncer", "resources": {"requests": {"cpu": "100m"}}}
    await cluster.edit({"syncer": {"template": {"spec": {"containers": [container]}}}})
    await cluster.grown(LEARNERS)


async def submit_gangs(cluster, nodes, learners):
    for zone in ZONES:
        await cluster.add_nodes(zone, 8, cpu=16, gib=128)
        await cluster.add_nodes(zone, nodes, cpu=192, gib=2000, gpus=8)
    job = sample("sharded")
    pool = job["spec"]["learners"]["pools"][0]
    pool["replicas"] = job["spec"]["learners"]["replicas"] = learners
    del pool["template"]["spec"]["volumes"], pool["template"]["spec"]["containers"][0]["volumeMounts"]
    await cluster.submit(job)


@scenario
async def gangs_share_a_zone_that_holds_them(cluster):
    await submit_gangs(cluster, nodes=16, learners=8)
    await runs_in_one_zone(cluster, 16)


@scenario
async def no_gang_waits_for_a_zone_with_room_for_half_of_it(cluster):
    await submit_gangs(cluster, nodes=5, learners=3)
    await cluster.grown(6)
    check(sorted(cluster.zones("learner").values()) == [2, 4], cluster.summary())


if __name__ == "__main__":
    if os.getpid() != 1:  # The mock syncers listen on a fixed port.
        os.execvp("unshare", ["unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child", "sh", "-c",
                              'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv])
    main(a_job_stays_in_one_zone_until_its_gpus_move, volumes_that_bind_at_once_are_reported_before_training,
         the_sample_trains_on_24_cores, syncers_without_room_get_a_remedy_that_works,
         gangs_share_a_zone_that_holds_them, no_gang_waits_for_a_zone_with_room_for_half_of_it)
