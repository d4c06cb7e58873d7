# A service was stopped and started while its node was cut off, and then ran twice on its volume.
seed 3
cluster 1 1
n1$ service create -d --no-resolve-image --name c --replicas 3 --constraint node.hostname==n2 --mount source=c-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:1
wait 5
after 0 isolate n2 for 20
wait 10
n1$ service stop -d c
wait 2
n1$ service start -d c
