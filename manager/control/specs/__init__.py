"""Validates and completes the specs of services, and computes their changes."""
