"""The node's images as a caller may use them."""
