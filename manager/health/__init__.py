"""Judges how a service is doing, and whose fault a failure is."""
