"""The client side of signing in."""
