"""Finds the daemon and the user's credentials, and sends requests."""
