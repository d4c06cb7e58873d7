"""Connects clients with the processes in containers."""
