"""Scales services by what their tasks use."""
