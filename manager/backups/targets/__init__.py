"""The kinds of targets, their errors, and the space and files in them."""
