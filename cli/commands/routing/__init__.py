"""The commands for the HTTPS proxy, its domains and its certificates."""
