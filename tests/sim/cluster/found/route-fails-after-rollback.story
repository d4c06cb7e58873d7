# After a rollback, a quiet route was still listed with the failures of the withdrawn version.
seed 240943595016
cluster 1 2 load route
route n1 service update -d --no-resolve-image --env-add MUTE=1 route-site
