"""Carries out the steps of a build plan; see README.md."""
