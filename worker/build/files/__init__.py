"""File operations of builds, on trees that may be hostile; see README.md."""
