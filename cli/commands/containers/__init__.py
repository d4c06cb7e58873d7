"""The commands that reach into containers."""
