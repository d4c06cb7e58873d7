"""Compose's verbs, which act on the stack of a project."""
