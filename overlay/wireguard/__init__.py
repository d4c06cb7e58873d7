"""The encrypted tunnels between nodes."""
