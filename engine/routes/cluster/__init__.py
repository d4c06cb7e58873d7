"""The routes of the cluster and its nodes."""
