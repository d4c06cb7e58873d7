"""The way from the nodes' HTTPS proxies to the tasks."""
