"""The steps of upgrades of PostgreSQL, and of changes of its password."""
