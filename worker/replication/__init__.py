"""A node's copies of replicated volumes, and its part in moving local ones."""
