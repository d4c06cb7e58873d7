"""The commands that create, join and configure a cluster."""
