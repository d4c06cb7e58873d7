"""Keeps tasks with their volumes, as `manager.store.volumes` decides."""
