"""Decides what becomes of a node in its cluster. Pure."""
