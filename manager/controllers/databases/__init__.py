"""The leader's loops for upgrades of PostgreSQL, and for its passwords."""
