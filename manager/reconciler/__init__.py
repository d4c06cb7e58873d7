"""The loop that all controllers share."""
