"""The commands for images, builds and repositories."""
