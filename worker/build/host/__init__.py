"""The daemon's side of the builder; see README.md."""
