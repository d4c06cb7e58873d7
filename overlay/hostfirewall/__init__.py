"""Lets Swarm's own traffic through the host's firewall; see the README."""
