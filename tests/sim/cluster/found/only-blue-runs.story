# A service with the weight 0 counted as serving its route, so no alert said that the site was down.
seed 1
cluster 1 0 route outage
outage n1 green
