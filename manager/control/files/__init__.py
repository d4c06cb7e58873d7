"""The operations on secrets and configs."""
