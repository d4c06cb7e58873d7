"""A container's OCI spec, and the facts and profiles that go into it."""
