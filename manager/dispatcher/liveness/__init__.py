"""Detects which nodes have failed, and takes back those that return."""
