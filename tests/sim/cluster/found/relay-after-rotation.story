# The stream for replication kept a channel with the former CA open, so no new stream could connect.
seed 1
cluster 1 1 backup replica
n1$ ca --rotate -d
wait 4
n1$ ca --rotate -d
wait 4
backup n1 copy backup_data 0 n2
backup n1 copy backup_data 0 n1
