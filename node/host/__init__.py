"""What the daemon reads from its machine, and the limits that it raises."""
