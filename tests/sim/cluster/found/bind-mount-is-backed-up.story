# A bind mount was in no backup, although backups and drills passed.
seed 2
cluster 1 1 backup
backup n1 bind
backup n1 rehearse takeover
