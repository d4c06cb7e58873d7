"""Sessions of nodes at managers other than the leader."""
