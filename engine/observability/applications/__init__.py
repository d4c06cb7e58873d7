"""The list of applications, with their states; see README.md."""
