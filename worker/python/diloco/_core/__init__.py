"""What learners of any framework share. Nothing here imports PyTorch or a module outside this package."""
