"""What clients and daemons agree on about stacks, git and builds."""
