"""Finds and prints what a deployment would change."""
