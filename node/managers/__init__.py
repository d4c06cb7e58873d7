"""The parts of a node that run while it is a manager."""
