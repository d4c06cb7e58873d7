"""Applies the denials of the host's firewalls to published ports."""
