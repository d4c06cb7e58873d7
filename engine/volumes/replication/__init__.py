"""The API for replicated volumes, and for moving local ones."""
