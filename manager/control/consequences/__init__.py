"""Finds the harm that a change of services would do, before it is stored."""
