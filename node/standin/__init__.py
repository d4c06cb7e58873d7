"""The small process that sends a node's heartbeats while its daemon restarts."""
