# Before the upgrade had ended, a replaced task that started late drew its slot to an empty volume.
seed 2579
cluster 3 0 upgrade wiring
after 0.029 pause n1 for 45
n1$ service create -d --no-resolve-image --replicas 2 --mount source=old-{{.Task.Slot}},target=/data --name old web:1
wait 4
wait 1
n2$ service rm east
after 0.0618 black-out for 5
