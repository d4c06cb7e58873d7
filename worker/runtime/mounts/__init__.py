"""A container's root file system, and what is mounted in it."""
