"""Keeps the logs of removed tasks, and searches the logs of a node."""
