"""The settings and messages of overlay networks."""
