"""Removes the jobs that clients of `swarm run` have left behind."""
