"""Load balancing of services' VIPs, inside each container's network namespace."""
