"""The process that deploys a commit for the leader, as a client of the API."""
