"""Finds what a service waits for."""
