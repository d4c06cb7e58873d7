"""Decides about backups to a target: which volumes, when, what is kept, and where it returns."""
