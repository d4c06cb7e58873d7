"""The routes of services, their tasks and logs, and stacks."""
