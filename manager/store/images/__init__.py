"""What the replicated state says about the cluster's image store."""
