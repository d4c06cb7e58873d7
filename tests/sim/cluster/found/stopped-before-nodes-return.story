# A stop became due while the manager was down. It came before all nodes had reconnected and stopped sending clients there.
seed 1
cluster 1 2 site
wait 10
n1$ service update -d --no-resolve-image --update-parallelism 0 --image web:2 site
after 3 fill-disk n1 for 6
wait 3.1
n1$ service update -d --label-add a=b site-still
wait 20
