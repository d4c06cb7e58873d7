"""Keeps the table of local volumes in step with the nodes."""
