"""The containers, volumes and networks of this node."""
