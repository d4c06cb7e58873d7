# The checks expected a crash loop's alert to end while its three failures were still recent.
seed 44201132002
cluster 3 0 site data
n1$ network create -d overlay net
n1$ update --task-history-limit 5
wait 10
n2$ service update -d --no-resolve-image --update-steps '' --image crash:1 site
wait 4
after 0 slow-kernel n1 for 20
after 0.462 disconnect for 10.14
n2$ service update -d --pause site
wait 2
recover
n3$ service update -d --pause site
wait 4
n2$ service update -d --no-resolve-image --reserve-cpu 64 --image web:2 site
wait 4
after 0.261 black-out for 6.68
n2$ service create -d --no-resolve-image --mount source=left,target=/left --mount source=right,target=/right --name data1 web:1
wait 4
wait 2
recover
after 0 unplug n1 for 35
wait 32
n3$ service rebalance -d site
wait 4
after 0 unplug n2 for 35
wait 32
wait 1
n2$ service create -d --no-resolve-image --mount source=left,target=/left --mount source=right,target=/right --name data2 web:1
wait 1
n2$ service create -d --no-resolve-image --mount source=left,target=/left --name data3 web:1
wait 1
n2$ service rm data2
after 0 slow-kernel n2 for 20
wait 4
after 0.930 black-out for 9.22
n1$ service update -d --no-resolve-image --replicas 4 site
wait 0.1
n1$ service update -d --no-resolve-image --update-steps '' --image web:3 site
wait 1
wait 2
recover
