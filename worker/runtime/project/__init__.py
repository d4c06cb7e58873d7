"""Gives a container the mounts of its project: files in memory, working copies and data."""
