# The manager returned with a log that still listed it, and never joined the group again.
seed 1
cluster 3 0
after 0 unplug n3 for 12
wait 4
n1$ node update --role worker n3
wait 2
n1$ node update --role manager n3
