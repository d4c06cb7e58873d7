"""The decisions about replicated volumes, and about moving local ones."""
