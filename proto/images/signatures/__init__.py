"""Image signatures in the formats of cosign, and their keys. Pure."""
