"""The replicated state of the bucket and of the pull-through cache."""
