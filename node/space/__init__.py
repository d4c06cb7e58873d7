"""Keeps the disk of the state directory from filling, and reports it when it does."""
