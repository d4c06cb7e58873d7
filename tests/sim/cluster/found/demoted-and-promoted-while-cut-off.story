# A manager that had kept running behind a cut link never joined the group again.
seed 1
cluster 3 0
after 0 isolate n3 for 12
wait 4
n1$ node update --role worker n3
wait 2
n1$ node update --role manager n3
