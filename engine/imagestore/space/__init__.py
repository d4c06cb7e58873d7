"""The API for disk space: usage, and the removal of unused images and names."""
