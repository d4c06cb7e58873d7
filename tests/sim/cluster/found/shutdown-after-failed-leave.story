# A shutdown waited for ever for the tasks of an agent that a failed leave had halted.
seed 955040043
cluster 3 1 keep
lose answers
n1$ network create -d overlay net
n1$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"db": {"image": "crash:1", "volumes": ["db:/data"]}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
n3$ service create -d --no-resolve-image --name blog --replicas 3 --network net --update-failure-action rollback --mount source=blog-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:2
wait 1
after 0.1359 reboot leader for 0.3
after 0.1520 restart leader for 0.3
keep n3 stop
keep n1 prune keep_data
keep n3 start
wait 15
after 0.0055 advance-clock leader for 0.3
keep n1 deploy db n4
wait 15
n2$ node update --role worker n3
wait 0.1
keep n2 back-up keep_data
keep n2 remove-node keep_data
keep n2 answer restore
keep n2 rest
after 0.0087 reboot n3 for 0.3
keep n2 back-up keep_data
keep n2 stop
keep n2 unmount keep_data
keep n2 start
keep n2 mount
wait 4
after 0.0581 slow-kernel n3 for 0.3
after 0.3322 restart n3 for 0.3
n1$ node update --role manager n4
wait 0.1
after 0.0074 rough n3 for 5
after 0.5216 restart n3 for 0.3
n1$ service create -d --no-resolve-image --name wiki --replicas 1 --publish 8002:80 --health-cmd true --health-interval 2s --mount source=wiki-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:2
after 0.2908 advance-clock leader for 5
n1$ ca --rotate -d
wait 15
after 1.1312 advance-clock n3 for 12
n2$ service create -d --no-resolve-image --name chat --mode global --network net --publish 8001:80 web:1
wait 15
n2$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"db": {"image": "web:1", "volumes": ["db:/data"]}, "web": {"image": "web:1", "deploy": {"replicas": 1}}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
keep n4 deploy store n4
wait 15
after 0.0181 rough n3 for 12
after 2.5873 restart n3 for 0.3
keep n1 stop
keep n4 prune keep-shard-2
keep n1 start
after 0.6726 rough n3 for 5
n1$ service update -d --no-resolve-image --image web:1 chat
wait 1
keep n1 back-up keep-shard-2
keep n1 remove-node keep-shard-2
keep n1 answer restore
keep n2 rest
wait 4
n1$ service update -d --replicas 3 blog
after 1.8138 reboot leader for 2
n1$ service update -d --no-resolve-image --image web:1 blog
n1$ service rollback -d blog
wait 4
after 0.0083 reboot n3 for 0.3
keep n4 rest
keep n1 stop
keep n4 unmount keep_data
keep n1 start
keep n4 mount
after 1.1945 reboot n3 for 2
n4$ node update --role worker n2
wait 0.1
keep n4 rest
keep n1 boot-without keep-shard-1
keep n4 answer restore
after 1.8858 slow-kernel n3 for 0.3
keep n1 scale 2
keep n1 rest
keep n4 scale 1
keep n1 rest
keep n4 prune keep-shard-2
keep n1 scale 2
keep n4 answer restore
wait 15
