"""Decisions about the certificates of routes. Pure; `node/tls` acts on them."""
