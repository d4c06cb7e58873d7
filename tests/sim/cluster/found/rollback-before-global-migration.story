# A global migration had no task while its nodes were drained. A rollback to its revision skipped it.
seed 1
cluster 1 0 app
app n1 awaits version=1 migration=none
n1$ node update --availability drain n1
app n1 deploys version=2 mode=global-job
app n1 deploys version=3 mode=global-job
app n1 rolls-back
n1$ node update --availability active n1
wait 10
