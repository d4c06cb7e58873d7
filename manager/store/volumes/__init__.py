"""The cluster's table of local volumes, and which of them a mount means."""
