"""Translates the templates of a catalog into ordinary projects."""
