# A leader whose disk had failed crashed when it was stopped, as it tried to hand over.
seed 1
cluster 3 0
wait 2
after 0 fail-disk n1 for 40
n1$ network create net
n1$ network create other
wait 25
after 0 restart n1 for 20
