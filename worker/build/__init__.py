"""The Dockerfile builder; see README.md."""
