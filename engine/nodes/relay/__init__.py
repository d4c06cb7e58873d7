"""Relayed requests, tunnels and links between nodes, and their HTTP/1.1 client."""
