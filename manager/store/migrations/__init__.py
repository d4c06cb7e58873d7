"""Converts the state that an earlier release has stored; see README.md."""
