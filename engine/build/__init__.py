"""The transports between build clients and the builder."""
