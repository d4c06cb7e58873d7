"""The routes /history/v1: what nodes and services have used."""
