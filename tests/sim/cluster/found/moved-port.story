# A port that was removed from a service stayed with its tasks, and the next service could not have it.
seed 1
cluster 1 0
n1$ service create -d --no-resolve-image --name a --replicas 1 --publish 80:80 web:1
wait 4
n1$ service update -d --publish-rm 80 a
n1$ service create -d --no-resolve-image --name b --replicas 1 --publish 80:80 web:1
