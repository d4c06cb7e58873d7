"""The commands of `swarm template`."""
