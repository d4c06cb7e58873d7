# A process that was not healthy when the feature level rose bound no slot to its volume.
seed 1
cluster 1 1 upgrade
upgrade n2
after 0 restart n2 for 0.3
wait 3
n1$ node update --availability pause n1
n1$ service create -d --no-resolve-image --name blog --health-cmd true --health-interval 8s --mount source=blog,target=/data sick:1
wait 12
n1$ node update --availability active n1
n1$ node update --availability pause n2
upgrade n1
after 0 restart n1 for 0.3
wait 45
n1$ service rm blog
