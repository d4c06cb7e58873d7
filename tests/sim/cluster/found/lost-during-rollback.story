# A rollback waited for a version that fits nowhere, and the one that served did not return.
seed 1374
cluster 2 1 site
n1$ service update -d --no-resolve-image --reserve-cpu 64 --image web:2 site
n1$ service update -d --no-resolve-image --update-steps '' --image web:1 site
wait 15
n1$ service update -d --cancel --back site
after 0.0712 black-out for 0.3
