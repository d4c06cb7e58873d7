"""Decides when each node of a run may reboot."""
