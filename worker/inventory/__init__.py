"""Tells the cluster which volumes this node has."""
