# A service that stays down gets its own alert, but only a waiting time after its node's return.
seed 1
cluster 1 1 pager
n1$ service create -d --no-resolve-image --name pager-once --restart-condition none --constraint node.role==worker web:1
wait 4
after 0 unplug n2 for 60
wait 140
n1$ service rm pager-once
