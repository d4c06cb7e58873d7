"""Searches in the logs of present and removed tasks."""
