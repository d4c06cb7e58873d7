"""Converts a manifest to the requests of the Engine API."""
