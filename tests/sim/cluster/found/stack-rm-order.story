# `stack rm` removed a failed migration first, and the version that waited for it started.
seed 1
cluster 1 0 app
app n1 deploys version=1 migration=crash:1
wait 40
at write 2 kill for 1
app n1 removes
wait 20
