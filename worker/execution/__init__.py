"""Carries out the task table's instructions, and stores and reports the results."""
