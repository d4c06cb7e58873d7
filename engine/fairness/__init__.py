"""Shares the daemon's event loop among the callers of the API."""
