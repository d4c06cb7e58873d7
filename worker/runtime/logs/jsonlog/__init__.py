"""Copies of containers' logs in Docker's JSON format, for log shippers."""
