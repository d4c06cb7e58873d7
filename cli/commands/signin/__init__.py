"""The commands for contexts, credentials and identity providers."""
