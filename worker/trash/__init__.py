"""Keeps removed volumes for a while."""
