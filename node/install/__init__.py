"""Installs a node, and checks that it can start."""
