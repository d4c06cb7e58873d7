# A volume that was left behind got no alert, since another one was created in the same instant.
seed 116
cluster 1 1 up
wait 3
n1$ node update --availability pause n1
up n1 2
up n1 write
