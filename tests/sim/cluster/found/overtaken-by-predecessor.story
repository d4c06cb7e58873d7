# A task that began to serve after its update's start was not replaced, while the update waited.
seed 1
cluster 1 0 site
n1$ service update -d --replicas 1 site
after 0 unplug n1 for 1
wait 2
n1$ service update -d --no-resolve-image --image web:2 site
wait 0.5
n1$ service update -d --no-resolve-image --reserve-cpu 64 --image web:3 site
wait 10
after 0 unplug n1 for 1
