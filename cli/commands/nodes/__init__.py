"""The commands of `swarm node`."""
