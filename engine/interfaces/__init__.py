"""What the API needs of the daemon and of the other managers."""
