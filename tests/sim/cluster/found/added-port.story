# A task was stopped, and its address released, while a port that was added later still led to it.
seed 1
cluster 1 0
n1$ service create -d --no-resolve-image --name a --replicas 2 web:1
wait 4
n1$ service update -d --publish-add 80:80 a
