"""The build cache; see README.md."""
