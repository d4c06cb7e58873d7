"""Runs HAProxy on this node, and keeps it in step with the routes of the cluster."""
