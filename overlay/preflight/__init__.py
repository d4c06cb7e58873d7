"""Checks that the kernel accepts Swarm's rules, in a scratch network namespace."""
