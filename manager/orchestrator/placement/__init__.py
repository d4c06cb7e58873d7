"""Gives waiting tasks their addresses and nodes."""
