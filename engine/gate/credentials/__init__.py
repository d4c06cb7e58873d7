"""Passwords and client bundles, for sign-in and for the routes that manage accounts."""
