"""Decides when and where the tasks of lost nodes are replaced."""
