# A node returned with a task that it could not keep, and the successor started beside it.
seed 100
cluster 1 1
n1$ service create -d --no-resolve-image --name c --replicas 2 --update-order start-first --health-cmd true --health-interval 2s --mount source=c-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:1
wait 1
after 0.0023 cut n1 n2 for 12
