"""The replicated part of the cluster's image store."""
