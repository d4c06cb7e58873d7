# Below the level of volume bindings, a task started while its predecessor was still stopping.
seed 1
cluster 1 1 upgrade
n1$ service create -d --no-resolve-image --name blog --replicas 6 --constraint node.role==worker --health-cmd true --health-interval 1s --mount source=blog-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:1
wait 10
n1$ service update -d --replicas 0 blog
wait 5
at start isolate n2 for 12
n1$ service update -d --replicas 6 blog
wait 2
recover
