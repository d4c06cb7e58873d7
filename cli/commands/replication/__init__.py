"""The commands for replicated volumes, and for moving local ones."""
