"""What surrounds a learner's process: the job's settings, its other ranks, the watchdog and warnings."""
