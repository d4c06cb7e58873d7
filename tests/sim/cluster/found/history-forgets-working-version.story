# A short history forgot that a slot's version had worked, so an update took the slot from its replacement.
seed 1906
cluster 1 2 site team small
lose answers
n1$ network create -d overlay net
n1$ update --task-history-limit 1
wait 10
n1$ service update -d --no-resolve-image --update-parallelism 0 --image web:2 site
wait 4
after 0 isolate n1 for 35
wait 32
after 0 slow-kernel n3 for 20
n1$ service update -d --no-resolve-image --drain-delay 2s --image crash:1 site
wait 0.1
after 0 unplug n1 for 35
wait 32
wait 4
n1$ service update -d --no-resolve-image --reserve-cpu 64 --image nowhere.test/web:1 site
wait 1
n1$ service update -d --pause site
wait 1
n1$ service update -d --no-resolve-image --update-steps 1,pause,50%,3s --image crash:1 site
wait 0.1
after 0.311 disconnect for 4.90
n1$ service rollback -d site
wait 4
wait 2
recover
