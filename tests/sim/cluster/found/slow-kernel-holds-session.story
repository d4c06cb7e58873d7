# A worker waited for its slow kernel before it stopped tasks, and did not notice that its manager had left.
seed 859
cluster 3 1 site data
n2$ service restart -d site
wait 4
after 0 slow-kernel n4 for 20
wait 4
n2$ service update -d --cancel --back site
n1$ service update -d --no-resolve-image --reserve-cpu 0 --image crash:1 site
after 0.01 restart n2 for 2.92
