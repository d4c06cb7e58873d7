# A removed service with more tasks than one pass looks at did not serve on. This seed makes that limit 1.
seed 1553
cluster 1 0 route small
route n1 deploy old
wait 5
route n1 deploy new
wait 5
