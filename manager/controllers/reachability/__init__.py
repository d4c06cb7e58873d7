"""Tests the data path between the nodes, and marks those that others cannot reach."""
