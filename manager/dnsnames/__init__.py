"""Decides which addresses the DNS names of a cluster have."""
