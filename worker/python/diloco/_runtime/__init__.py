"""Connections between the ranks of one learner."""
