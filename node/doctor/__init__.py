"""What `swarm doctor` checks on this node."""
