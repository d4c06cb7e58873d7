"""What a deployment asks for, and how a stack differs from its revisions."""
