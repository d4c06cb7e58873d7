"""Keeps reads current and applies writes once, while leaders change."""
