#!/bin/sh
# Runs one rank of a learner that spans several Slurm nodes, with the variables that torchrun would set:
#
#     sbatch --nodes=2 --gpus=2 join_slurm.sh lab-b.invitation -- srun slurm_rank.sh python train.py
export RANK="$SLURM_PROCID" WORLD_SIZE="$SLURM_NTASKS" LOCAL_RANK="$SLURM_LOCALID" GROUP_RANK="$SLURM_NODEID"
export LOCAL_WORLD_SIZE=$((SLURM_NTASKS / SLURM_NNODES))
# Rank 0 is on the node of the batch script.
export MASTER_ADDR="${MASTER_ADDR:-$(scontrol show hostnames "$SLURM_STEP_NODELIST" | head -n 1)}"
export MASTER_PORT=$((20000 + SLURM_JOB_ID % 10000))
exec "$@"
