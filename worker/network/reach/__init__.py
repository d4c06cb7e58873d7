"""Keeps the containers of authors without `host.access` from the nodes."""
