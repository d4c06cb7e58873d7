"""The routes /containers and /exec."""
