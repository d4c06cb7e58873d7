"""What a compose file means under `swarm up`, where that differs from `docker stack`."""
