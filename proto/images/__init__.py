"""The names and messages of images, the registry, scans and trust."""
