"""The API sockets of tasks: the way to a manager, and the entrance there."""
