"""Proposes a Dockerfile for a project that has none."""
