"""Access control for the containers, volumes and networks of one node."""
