# The same, if the leader had been a manager before, under another Raft ID.
seed 1
cluster 5 0
after 0 kill n2 for 70
wait 5
n1$ node update --role worker n4
wait 10
n1$ node update --role manager n4
wait 10
n1$ node update --role worker n5
wait 10
n1$ node update --role worker n1
wait 10
after 0 restart n3 for 1
