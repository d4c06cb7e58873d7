"""Reads and checks what users write: names, addresses, patterns, JSON and units."""
