"""The worker: runs the containers of tasks that are assigned to this node, and reports on them."""
