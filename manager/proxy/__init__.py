"""What the managers decide about the HTTPS proxy: routes, domains and certificates."""
