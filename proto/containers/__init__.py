"""The rules for the options of containers."""
