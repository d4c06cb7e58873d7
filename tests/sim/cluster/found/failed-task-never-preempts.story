# A task that had failed twice lost its room to one of a lower priority, and never took it back.
seed 4707
cluster 3 2 place
n1$ network create -d overlay net
n1$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"web": {"image": "web:2", "deploy": {"replicas": 1}}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
wait 1
n1$ service create -d --no-resolve-image --name chat --replicas 1 --update-failure-action rollback --health-cmd true --health-interval 2s --mount source=chat-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one crash:1
n1$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"db": {"image": "web:2", "volumes": ["db:/data"]}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
n3$ service create -d --no-resolve-image --update-timeout 15s --name place20 --priority 20 --reserve-cpu 2 --limit-cpu 2 --replicas 4 --constraint node.hostname!=n2 --publish published=9001,target=80,mode=host --replicas-max-per-node 1 --placement-pref spread=node.labels.zone web:1
wait 0.1
n3$ node update --role worker n1
n3$ service create -d --no-resolve-image --update-timeout 15s --name place60 --priority 60 --reserve-cpu 3 --limit-cpu 3 --mode global web:1
wait 0.1
n3$ node update --role manager n1
n3$ service update -d --no-resolve-image --image web:2 chat
wait 0.1
n3$ node explain n5
after 0.0543 rough n4 for 5
n2$ stack rm shop
wait 1
n3$ service create -d --no-resolve-image --name blog --replicas 2 --network net --publish 8000:80 --update-order start-first --health-cmd true --health-interval 2s web:2
wait 4
