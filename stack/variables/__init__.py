"""Variables in compose files: their sources, and their expansion."""
