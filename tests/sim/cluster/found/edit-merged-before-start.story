# A task of an older version was prepared last, and its files stayed in the working copy.
seed 3
cluster 1 1 up
lose answers
n1$ network create -d overlay net
up n1 1
wait 4
n1$ service restart -d up_web
wait 4
n1$ service create -d --no-resolve-image --name wiki --mode global --network net --update-order start-first web:2
wait 15
up n1 2
wait 0.1
n1$ node update --role worker n1
wait 0.1
up n1 back
wait 1
n1$ node update --role manager n2
wait 1
n2$ stack rm shop
up n1 write
wait 15
n2$ node update --role worker n1
up n2 3
wait 0.1
n2$ service restart -d up_web
wait 1
up n2 write
wait 1
up n2 4
wait 15
n2$ node update --role worker n2
n2$ node update --role manager n1
wait 0.1
n2$ service create -d --no-resolve-image --name chat --replicas 2 --network net --publish 8001:80 --mount source=chat-{{.Task.Slot}},target=/data,volume-label=swarm.volume.writers=one web:3
wait 0.1
