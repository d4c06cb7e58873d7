"""A client for the pull side of the OCI distribution protocol. It knows no image store."""
