# The first task of a slot was drained before it was healthy, and its successor got an empty volume.
seed 20
cluster 1 1
n1$ service create -d --no-resolve-image --name a --replicas 3 --update-order start-first --health-cmd true --health-interval 2s --mount source=a-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:3
wait 0.1
n1$ node update --availability drain n2
