"""The leader's loop for replicated volumes, and for moving local ones."""
