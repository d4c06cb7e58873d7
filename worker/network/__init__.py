"""Connects containers to networks."""
