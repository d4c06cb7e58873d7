# A service that is never restarted lost its task with a node, and no alert stayed when that was back.
seed 1
cluster 1 1 pager
n1$ service create -d --no-resolve-image --name pager-once --restart-condition none --constraint node.role==worker web:1
wait 4
after 0 reboot n2 for 6
wait 80
n1$ service rm pager-once
