# An update whose answer was lost was refused as out of sequence, since it was already rolled back.
seed 59660307017
cluster 2 0 site space
lose answers
n2$ system df
n2$ service update -d --no-resolve-image --update-canary=false --image web:3 site
n2$ service create -d --no-resolve-image --name chat --replicas 1 --update-order start-first --update-failure-action rollback --mount source=chat-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:1
n1$ service update -d --no-resolve-image --replicas 4 site
n2$ service update -d --no-resolve-image --update-steps '' --image nowhere.test/web:1 site
n1$ service update -d --no-resolve-image --update-failure-action rollback --image nowhere.test/web:1 site
