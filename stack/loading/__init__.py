"""Combines compose files into one manifest."""
