"""The commands that show the cluster's condition."""
