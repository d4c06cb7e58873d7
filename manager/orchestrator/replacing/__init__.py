"""Replaces the task of a slot, for an update, a move, an eviction or a restart."""
