"""The keys of compose files, and the functions that read their values."""
