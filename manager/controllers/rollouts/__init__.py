"""Follows each deployment to the end of its rollout."""
