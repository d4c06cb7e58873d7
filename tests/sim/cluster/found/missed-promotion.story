# A manager that was down refused the new leader for ever, as it did not know of its promotion.
seed 1
cluster 3 1
after 0 kill n2 for 40
wait 5
n1$ node update --role manager n4
wait 10
n1$ node update --role worker n1
wait 10
after 0 restart n3 for 1
