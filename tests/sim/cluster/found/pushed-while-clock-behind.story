# Retention ranked tags by the leader's clock, and so deleted the newest one.
seed 1
cluster 1 0 image
image push n1 pr-1
image publish n1 n1 pr-1
after 0 rewind-clock n1 for 2
wait 1
image push n1 pr-2
image publish n1 n1 pr-2
wait 15
