"""Decides whether this node or the leader answers a request."""
