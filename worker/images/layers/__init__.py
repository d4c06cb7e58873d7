"""Reads, unpacks and reassembles the tar archives of layers."""
