"""The ends of API connections between machines."""
