"""What the dispatcher does while managers are behind with their work."""
