# The oracle took the previous spec for the version just before, but that skips a canary.
seed 55864952078
cluster 1 2 pull team small
team n1 dave deploys 1
team n1 dave deploys 0
