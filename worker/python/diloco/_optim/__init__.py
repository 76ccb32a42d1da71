"""A script's optimizers: what they hold, their hooks and their rates."""
