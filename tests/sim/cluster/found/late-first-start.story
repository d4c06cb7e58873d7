# A late report of a replaced task took the slot from the volume on which its successor started.
seed 50056
cluster 1 1 route outage secret
n1$ network create -d overlay net
secret n1 password-1
n1$ service create -d --no-resolve-image --name chat --replicas 2 --publish 8001:80 --update-failure-action rollback --health-cmd true --health-interval 2s --mount source=chat-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one crash:1
secret n1 back
secret n1 password-2
wait 1
secret n1 back
wait 4
after 0.0096 cut leader n2 for 5
n1$ service update -d --replicas 3 chat
wait 30
