"""Spreads the replicas of routes that share one node."""
