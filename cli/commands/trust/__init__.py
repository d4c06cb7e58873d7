"""The commands for signatures and image policies."""
