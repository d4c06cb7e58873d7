"""Sockets, and the streams that the API sends over them."""
