"""What all routes share: reading requests, writing responses, and connections."""
