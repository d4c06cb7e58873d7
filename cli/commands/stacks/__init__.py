"""The commands of `swarm stack`."""
