"""Checks out git repositories, for builds and for stacks that follow git."""
