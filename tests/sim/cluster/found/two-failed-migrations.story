# The task of a version whose migration had failed started when the next deployment failed too.
seed 1
cluster 1 0 app
app n1 deploys version=1 migration=crash:1
wait 10
app n1 deploys version=2 migration=crash:1
wait 10
app n1 awaits version=3
app n1 deploys version=4 migration=crash:1 replicas=3
app n1 deploys version=5 migration=crash:1 replicas=3
wait 10
