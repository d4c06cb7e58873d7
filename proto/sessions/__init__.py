"""The messages and the timing of the sessions between managers and nodes."""
