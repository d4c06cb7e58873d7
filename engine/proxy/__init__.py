"""The API's handlers for the HTTPS proxy, loaded at their first request."""
