"""The names and rules of access control that nodes and clients share."""
