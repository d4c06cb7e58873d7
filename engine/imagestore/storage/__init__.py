"""The handlers of the routes for the bucket and the pull-through cache."""
