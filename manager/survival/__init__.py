"""Says what becomes of each application if a node dies."""
