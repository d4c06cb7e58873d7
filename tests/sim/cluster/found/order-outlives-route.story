# The route was removed while its certificate was ordered. The order's key was deleted with it,
# so the certificate was thrown away, and ordered again after a backoff.
seed 1
cluster 1 0 route
wait 5
route n1 service update -d --route-add a.example.com:80 route-a
wait 0.3
route n1 service update -d --route-rm a.example.com route-a
wait 3
route n1 service update -d --route-add a.example.com:80 route-b
