"""Reads command lines and the values of flags."""
