"""Decides what commands with several steps do. Pure."""
