# A task that never got a node was stopped, and kept its fixed address for ever.
seed 952040210
cluster 1 0 site wiring
lose answers
n1$ network create -d overlay net
n1$ service update -d --no-resolve-image --replicas 1 site
n1$ node update --availability pause n1
n1$ network create --subnet 10.50.0.0/16 --gateway 10.50.9.9 clash
n1$ service update -d --no-resolve-image --update-failure-action pause --image web:2 site
n1$ service create -d --no-resolve-image --replicas 2 --name east --network clash --publish 7001:81/udp web:1
n1$ service create -d --no-resolve-image --replicas 2 --name west --network name=fixed,ip=10.50.0.10 web:1
n1$ service update -d --no-resolve-image --update-timeout 20s --image web:2 site
n1$ service create -d --no-resolve-image --name wiki --replicas 2 --update-order start-first --mount source=wiki-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:1
n1$ service rollback -d west
n1$ service create -d --no-resolve-image --name chat --replicas 1 --update-order start-first --health-cmd true --health-interval 2s web:2
wait 0.1
n1$ node update --availability active n1
wait 0.1
n1$ service rebalance -d chat
n1$ service rollback -d chat
wait 0.1
n1$ service update -d --no-resolve-image --update-steps 1,pause,50%,3s --image nowhere.test/web:1 site
n1$ node update --availability active n1
n1$ node update --availability pause n1
wait 0.1
n1$ service update -d --no-resolve-image --drain-delay 2s --image web:3 site
wait 1
n1$ network doctor six
n1$ service create -d --no-resolve-image --replicas 2 --name west --network name=fixed,ip=10.50.0.10 web:1
wait 0.1
n1$ service create -d --no-resolve-image --replicas 2 --name west --network name=fixed,ip=10.50.0.10 web:1
wait 0.1
n1$ service update -d --publish-rm 80 west
n1$ node update --availability drain n1
wait 1
n1$ service update -d --no-resolve-image --drain-delay 2s --image web:2 site
n1$ service update -d --no-resolve-image --update-failure-action pause --image web:3 site
wait 3
n1$ network doctor fixed
n1$ node update --availability drain n1
n1$ service rm wiki
n1$ service update -d --no-resolve-image --replicas 2 site
n1$ service rebalance -d chat
wait 3
n1$ service restart -d site
wait 0.1
n1$ service update -d --publish-add 7001:81/udp west
wait 0.1
n1$ service create -d --no-resolve-image --name wiki --mode global --network net --publish 8002:80 --update-order start-first --update-failure-action rollback --health-cmd true --health-interval 2s web:2
wait 1
n1$ service create -d --no-resolve-image --name blog --replicas 3 --update-order start-first --health-cmd true --health-interval 2s web:2
n1$ service update -d --no-resolve-image --update-failure-action rollback --image web:2 site
n1$ service update -d --network-add name=plain,alias=www east
n1$ service update -d --replicas 3 wiki
wait 3
n1$ service update -d --endpoint-affinity source west
n1$ service update -d --endpoint-mode dnsrr west
n1$ service rebalance -d site
wait 3
n1$ node update --availability pause n1
n1$ service update -d --endpoint-mode dnsrr west
wait 1
n1$ service update -d --network-add name=sealed,alias=www west
n1$ service update -d --network-rm plain east
n1$ service update -d --env-add N=7 --limit-memory 1g wiki
wait 1
n1$ service update -d --no-resolve-image --replicas 3 site
n1$ service update -d --network-add name=clash,alias=www west
n1$ node update --availability drain n1
wait 32
n1$ node update --availability active n1
n1$ service update -d --endpoint-affinity source west
wait 0.1
n1$ service rm east
wait 1
n1$ service rm east
wait 3
n1$ service update -d --no-resolve-image --image web:2 blog
n1$ service update -d --no-resolve-image --update-parallelism 2 --image nowhere.test/web:1 site
n1$ service update -d --endpoint-mode vip west
n1$ node update --availability active n1
n1$ service update -d --network-rm fixed east
wait 1
