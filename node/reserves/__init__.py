"""Keeps containers from taking the resources that their node needs; see README.md."""
