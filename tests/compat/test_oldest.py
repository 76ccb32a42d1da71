"""Sharding and streams with the oldest supported libraries (test_libraries.sh): test_oldest.py --build DIR."""
import functools
import pathlib
import sys
import types

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "integration"))
from lib.ensemble import check, main
from lib.torch_jobs import LOSSLESS, Job, check_close, torch

# isort: split
import datasets
import test_python_parallel as parallel
import test_python_streams as streams


def reduce_scatter_mean(output, input, group, **_):
    torch.distributed.all_reduce(input, group=group)
    output.copy_(input.chunk(group.size())[group.rank()] / group.size())


def fsdp2():
    """On a CPU, PyTorch 2.7 does not average the gradients of FSDP2 correctly."""
    torch.distributed.reduce_scatter_tensor = reduce_scatter_mean
    mesh = torch.distributed.init_device_mesh("cpu", (2,))
    return parallel.whole(torch.distributed.fsdp.fully_shard(parallel.Model(), mesh=mesh))


def start_transfers(operations, **_):
    transfers = torch.distributed.batch_isend_irecv(operations)
    return types.SimpleNamespace(wait=lambda: [transfer.wait() for transfer in transfers])


def pipeline():
    """PyTorch 2.7 waits only for the last transfer of a batch, which hangs with Gloo even without a learner."""
    parallel.pipelining.schedules._batch_p2p = start_transfers
    return parallel.pipeline()


def check_continues(build, first, second):
    with Job(build, parallel.STEPS, learners=1, fragments=3, **LOSSLESS) as job:
        job.train(functools.partial(parallel.train, first, preempted_at=parallel.STEPS // 2), "first", ranks=2)
        job.train(functools.partial(parallel.train, second), ranks=2)
        final, pushes = job.export(), parallel.read_tape(job.folder / "state-0").participants
        steps = sum(push.steps for push in pushes if push.fragment == 0)
        job.call(functools.partial(parallel.train, parallel.whole, steps))
        check_close(final, job.load("plain.0.pt"), "the export and the plain script", 1e-4)
        check("is untested" not in job.log("learner.0"), job.log("learner.0"))


def test_fsdp1_continues_from_fsdp2(build):
    check_continues(build, fsdp2, parallel.fsdp1)


def test_a_pipeline_continues_from_expert_parallelism(build):
    check_continues(build, parallel.experts, pipeline)


def test_every_kind_of_stream_resumes(build):
    datasets.IterableDataset.from_parquet = functools.partial(datasets.Dataset.from_parquet, streaming=True)
    streams.test_every_kind_of_stream_resumes(build)


if __name__ == "__main__":
    main([test_fsdp1_continues_from_fsdp2, test_a_pipeline_continues_from_expert_parallelism,
          parallel.test_tensors_that_only_look_like_copies, test_every_kind_of_stream_resumes])
