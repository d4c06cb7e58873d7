"""The API for stack variables, and for stacks that follow git."""
