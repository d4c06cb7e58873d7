"""Turns the API's JSON into the rows and texts of each command. Pure."""
