"""What a service's spec and a deployment do to volumes."""
