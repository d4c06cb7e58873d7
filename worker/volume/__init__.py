"""The volumes of this node."""
