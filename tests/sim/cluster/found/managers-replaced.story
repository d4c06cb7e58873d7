# A worker that is off while all its managers are replaced needs `swarm rejoin`.
seed 1
cluster 1 2
after 0.01 unplug n3 for 45
wait 1
n1$ node update --role manager n2
wait 10
n2$ node update --role worker n1
