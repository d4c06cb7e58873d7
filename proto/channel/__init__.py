"""Messages between processes and nodes, as frames with a length."""
