"""Finds a model's tensors behind its wrappers, and describes them to the exporter."""
