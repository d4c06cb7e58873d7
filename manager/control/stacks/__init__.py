"""Deploys stacks as one transaction, and keeps their revisions."""
