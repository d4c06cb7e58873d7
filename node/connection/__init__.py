"""How a node joins its cluster and stays connected."""
