"""HTTP routes, their certificates, and what the proxy serves and counts."""
