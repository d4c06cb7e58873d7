"""Hands a stack to another collection."""
