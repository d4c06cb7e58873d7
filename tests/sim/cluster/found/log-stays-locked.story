# After a failed read of the snapshot, the open log locked all further attempts out.
seed 2150
cluster 1 1 member secret small
n1$ network create -d overlay net
n1$ update --task-history-limit 2
after 4.0026 fail-disk n1 for 2
wait 1
after 4.4457 fail-disk n1 for 2
wait 15
n1$ ca --rotate -d
after 0 kill n1 for 4
after 4.0011 fail-disk n1 for 2
