#!/bin/bash
# Adds Slurm nodes to a remote job, and returns to the queue at the time limit or after preemption:
#
#     sbatch --array=1-4 join_slurm.sh lab-b.invitation -- python train.py
#
#SBATCH --job-name=diloco
#SBATCH --nodes=1
#SBATCH --gpus=1
#SBATCH --time=04:00:00
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --signal=B:USR1@120

export SLURM_KILL_BAD_EXIT=1 # If the program is srun, one failed rank restarts the whole learner.

# A requeued job keeps its id, and so its folder and its place in the invitation.
diloco join --dir "diloco-$SLURM_JOB_ID" "$@" &
join=$!

requeue=false
trap 'requeue=true; kill -TERM "$join"' USR1  # The time limit is near.
trap 'requeue=false; kill -TERM "$join"' TERM # scancel, or preemption, which Slurm requeues itself.

# A signal interrupts `wait`, while the learners still have to leave.
while kill -0 "$join" 2> /dev/null; do
    wait "$join"
done
if $requeue; then
    # The job id of an array's last task would name the whole array.
    task=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
    exec scontrol requeue "${task:-$SLURM_JOB_ID}"
fi
wait "$join"
