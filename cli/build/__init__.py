"""The client side of `swarm build`."""
