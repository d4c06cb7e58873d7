"""The node's metrics, its history, and what `docker info` shows."""
