"""The program `swarmd`, which puts all other rooms together."""
