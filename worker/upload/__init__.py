"""Receives the data folders of projects, and makes them volumes."""
