"""Requests that go to the leader or to another node."""
