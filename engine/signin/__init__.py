"""Signing in: the HTTPS port, passwords, API tokens and identity providers."""
