"""Gives a container its archives: read-only files in memory, and the seeds of volumes."""
