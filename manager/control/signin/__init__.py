"""The stored side of signing in: tokens, passwords, identity providers and the HTTPS port."""
