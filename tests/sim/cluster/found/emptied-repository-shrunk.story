# A repository without backups was not verified when it had lost files, so the next backup failed.
seed 2
cluster 1 0 backup
backup n1 delete backup_data 0
wait 8
backup n1 damage delete backup_data.*/config 0
