"""Requests for the volumes and containers of other nodes."""
