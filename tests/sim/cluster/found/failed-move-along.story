# The message of a rollback after a failed move was read as that of failing requests.
seed 314
cluster 1 1 keep
n1$ network create -d overlay net
keep n1 stop
keep n1 prune keep-shard-2
keep n1 start
wait 3
n1$ node update --availability active n2
wait 0.1
keep n1 answer empty
keep n1 deploy db n1
n1$ service create -d --no-resolve-image --name wiki --mode global --network net --publish 8002:80 --health-cmd true --health-interval 2s crash:1
wait 1
keep n1 rest
keep n1 remove-node keep-shard-1
keep n1 answer restore
keep n1 join
wait 1
n1$ service create -d --no-resolve-image --mode replicated-job --name job2 --replicas 1 job:1
keep n1 deploy db n1
wait 0.1
n1$ service create -d --no-resolve-image --mode replicated-job --name job3 --replicas 2 job:1
n1$ node update --availability active n1
wait 3
n1$ node update --availability pause n1
wait 3
keep n1 back-up keep_data
keep n1 stop
keep n1 unmount keep_data
keep n1 start
keep n1 answer restore
keep n1 rest
keep n1 stop
keep n1 unmount keep-shard-2
keep n1 start
keep n1 answer restore
keep n1 scale 2
keep n1 rest
keep n1 scale 1
keep n1 rest
keep n1 prune keep-shard-2
keep n1 scale 2
keep n1 answer empty
n1$ node update --availability active n2
wait 1
n1$ service create -d --no-resolve-image --mode replicated-job --name job2 --replicas 3 job:1
n1$ service update -d --replicas 2 wiki
n1$ service update -d --no-resolve-image --image web:3 wiki
n1$ service create -d --no-resolve-image --name chat --replicas 2 --network net --update-order start-first --update-failure-action rollback web:2
keep n1 deploy db
n1$ service create -d --no-resolve-image --mode replicated-job --name job3 --replicas 3 job:1
wait 3
n1$ service create -d --no-resolve-image --mode replicated-job --name job1 --replicas 1 job:1
keep n1 deploy db
wait 3
n1$ node update --availability active n1
wait 1
n1$ service rebalance -d wiki
keep n1 join
wait 3
keep n1 join
wait 1
n1$ service rebalance -d chat
n1$ service rollback -d chat
keep n1 stop
keep n1 prune keep_data
keep n1 start
wait 1
keep n1 deploy db n1
n1$ node update --availability pause n1
wait 3
keep n1 migrate keep_data n1
keep n1 purge
wait 3
n1$ service update -d --replicas 1 wiki
wait 3
n1$ node update --availability active n2
wait 3
keep n1 unstack
keep n1 deploy db
wait 0.1
keep n1 unstack
keep n1 deploy store
keep n1 stop
keep n1 prune keep_data
keep n1 start
wait 3
keep n1 stop
keep n1 rm keep_data
keep n1 untrash keep_data
keep n1 start
wait 0.1
n1$ node update --availability drain n1
keep n1 scale 2
keep n1 rest
keep n1 scale 1
keep n1 rest
keep n1 prune keep-shard-2
keep n1 scale 2
keep n1 answer empty
wait 0.1
keep n1 back-up keep_data
keep n1 stop
keep n1 unmount keep_data
keep n1 start
keep n1 answer empty
n1$ service create -d --no-resolve-image --mode replicated-job --name job1 --replicas 2 job:1
keep n1 deploy db n1
wait 1
n1$ node update --availability pause n2
n1$ service update -d --replicas 3 wiki
n1$ service rollback -d wiki
n1$ service update -d --env-add N=3 --limit-memory 3g wiki
wait 1
n1$ service create -d --no-resolve-image --mode replicated-job --name job2 --replicas 3 job:1
wait 0.1
keep n1 stop
keep n1 rm keep_data
keep n1 untrash keep_data
keep n1 start
keep n1 migrate keep-shard-1 n2
keep n1 stop
keep n1 prune keep_data
keep n1 start
n1$ service update -d --no-resolve-image --image web:3 wiki
wait 1
keep n1 deploy db
keep n1 deploy db n2
wait 1
n1$ service update -d --replicas 2 chat
n1$ service rebalance -d wiki
keep n1 untrash keep_data
keep n1 rest
keep n1 stop
keep n1 unmount keep_data
keep n1 start
keep n1 answer empty
wait 0.1
n1$ service create -d --no-resolve-image --mode replicated-job --name job3 --replicas 2 job:1
n1$ service create -d --no-resolve-image --name blog --replicas 3 --network net --publish 8000:80 --update-order start-first --health-cmd true --health-interval 2s --mount source=blog-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:3
