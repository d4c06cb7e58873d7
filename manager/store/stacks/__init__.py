"""What several parts of the manager ask about stacks."""
