"""Keeps the records of DNS names at a provider or a name server."""
