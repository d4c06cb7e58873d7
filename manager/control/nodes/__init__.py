"""The operations on nodes."""
