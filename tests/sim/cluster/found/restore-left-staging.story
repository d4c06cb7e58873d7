# The node was down when its restore failed, so the half-filled volume stayed for ever.
seed 2
cluster 1 1 backup
backup n1 deploy pause
wait 8
backup n1 take backup_data
after 0.7 kill n2 for 20
backup n1 copy backup_data 0 n2
