"""Who calls the node port, what it may ask, and what it may report."""
