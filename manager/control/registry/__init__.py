"""The transactions of the built-in registry."""
