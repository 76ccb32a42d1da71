"""Training state besides the model: optimizers, schedules and scalers, from a peer or from disk."""
