"""Decides what callers may do; see README.md."""
