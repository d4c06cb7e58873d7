"""The built-in registry: the OCI distribution API on the cluster's image store."""
