"""Rolling updates and rollbacks: which slots are replaced when, and the verdict."""
