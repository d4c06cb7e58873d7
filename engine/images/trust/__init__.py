"""Reads signatures from registries, and applies image policies to requests."""
