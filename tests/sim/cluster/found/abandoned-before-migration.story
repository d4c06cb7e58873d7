# New replicas waited for a migration that failed. They started when a version without one came.
seed 1
cluster 1 0 app
app n1 awaits version=1 replicas=1 migration=none
app n1 deploys version=2 replicas=3 migration=crash:1
wait 10
app n1 deploys version=3 replicas=3 migration=none
wait 10
