"""Turns the mounted paths of a project into files that travel, and volumes."""
