# A renamed database started beside the old one on a node that was silent after it had prepared the new task.
seed 106
cluster 1 2 app
n1$ network create -d overlay net
n1$ update --task-history-limit 1
wait 10
app n1 awaits version=1 web=web replicas=3 migration=job:1 mode=replicated
app n1 rolls-back
wait 0.1
after 0.882 disconnect for 11.04
app n1 awaits version=2 db=store text=a
wait 60
