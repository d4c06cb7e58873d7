"""Records what this node and its services use, for 30 days."""
