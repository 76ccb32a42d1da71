"""The implementation of diloco.jax."""
