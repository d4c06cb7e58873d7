"""Reboots nodes in turn."""
